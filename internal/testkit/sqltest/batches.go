package sqltest

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file checks that a batch is inserted with few statements, and with the same results as one
// message at a time.

// spy watches the transactions that publish.
type spy struct {
	engine.DB
	commits, inserts atomic.Int64
	before           atomic.Pointer[func(context.Context)] // runs before each transaction's statements
}

// watch installs a spy in a database that is not in use yet.
func watch(db *engine.Database) *spy {
	s := &spy{DB: db.Durable}
	db.Durable = s
	return s
}

func (s *spy) count(steps []engine.Step) {
	for _, step := range steps {
		if strings.Contains(step.SQL, "INSERT INTO") {
			s.inserts.Add(1)
		}
	}
}

func (s *spy) begin(ctx context.Context, steps []engine.Step) {
	s.commits.Add(1)
	s.count(steps)
	if before := s.before.Load(); before != nil {
		(*before)(ctx)
	}
}

func (s *spy) Batch(ctx context.Context, steps []engine.Step) error {
	s.begin(ctx, steps)
	return s.DB.Batch(ctx, steps)
}

func (s *spy) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := s.DB.Conn(ctx)
	return spiedConn{conn, s}, err
}

type spiedConn struct {
	engine.Conn
	spy *spy
}

func (c spiedConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	return spiedTx{tx, c.spy}, err
}

type spiedTx struct {
	engine.Tx
	spy *spy
}

func (t spiedTx) Batch(ctx context.Context, steps []engine.Step) error {
	t.spy.begin(ctx, steps)
	return t.Tx.Batch(ctx, steps)
}

// spiedUserTx counts the inserts of a caller's transaction.
type spiedUserTx struct {
	engine.Execer
	spy *spy
}

func (t spiedUserTx) Batch(ctx context.Context, steps []engine.Step) error {
	t.spy.count(steps)
	return t.Execer.Batch(ctx, steps)
}

// enqueuer publishes messages in one of the four ways. Publish and PublishIn return no receipts.
type enqueuer func(q *engine.Queue, msgs ...settle.Message) ([]sqlq.Receipt, error)

func enqueuers(t *testing.T, c Client, s *spy) map[string]enqueuer {
	within := func(work func(engine.Execer) error) error {
		tx := c.Begin(t)
		err := work(spiedUserTx{tx.Execer, s})
		require.NoError(t, tx.Commit(), "the transaction is usable after: %v", err)
		return err
	}
	return map[string]enqueuer{
		"Publish": func(q *engine.Queue, msgs ...settle.Message) ([]sqlq.Receipt, error) {
			return nil, q.Publish(t.Context(), msgs...)
		},
		"Enqueue": func(q *engine.Queue, msgs ...settle.Message) ([]sqlq.Receipt, error) {
			return q.Enqueue(t.Context(), msgs...)
		},
		"PublishIn": func(q *engine.Queue, msgs ...settle.Message) ([]sqlq.Receipt, error) {
			return nil, within(func(tx engine.Execer) error { return q.PublishIn(t.Context(), tx, msgs...) })
		},
		"EnqueueIn": func(q *engine.Queue, msgs ...settle.Message) (got []sqlq.Receipt, err error) {
			err = within(func(tx engine.Execer) (err error) {
				got, err = q.EnqueueIn(t.Context(), tx, msgs...)
				return err
			})
			return got, err
		},
	}
}

// numbered returns n messages whose bodies are their indexes.
func numbered(n int) []settle.Message {
	msgs := make([]settle.Message, n)
	for i := range msgs {
		msgs[i].Body = []byte(strconv.Itoa(i))
	}
	return msgs
}

// assertReceipts checks that each receipt with an id leads to its own message.
func assertReceipts(t *testing.T, q *engine.Queue, got []sqlq.Receipt, msgs []settle.Message, indexes ...int) {
	t.Helper()
	if got == nil {
		return
	}
	for _, i := range indexes {
		info, err := q.Get(t.Context(), got[i].ID)
		require.NoError(t, err, "message %d", i)
		assert.Equal(t, string(msgs[i].Body), string(info.Message.Body), "message %d", i)
	}
}

func batchKeepsValues(t *testing.T, open func() Client) {
	c := open()
	s := watch(c.DB)
	const odd = "ä \"{NULL,}\\ '?;:id $1\n"
	msgs := numbered(1010) // more than one statement takes
	msgs[1] = settle.Message{Body: []byte("\x00\xff" + odd), Key: odd, Type: odd, Headers: settle.Headers{odd: odd}}
	msgs[2] = settle.Message{Key: "NULL", Type: "email.send", ID: "7", ContentType: "text/plain"}
	for name, enqueue := range enqueuers(t, c, s) {
		q := Create(t, c.DB, sqlq.Standard("jobs", name))
		s.inserts.Store(0)
		got, err := enqueue(q, msgs...)
		require.NoError(t, err, name)
		assert.Less(t, s.inserts.Load(), int64(len(msgs)/20), name)
		assertReceipts(t, q, got, msgs, 0, 1, 2, 31, 32, 999, 1000, 1009)
		var stored []sqlq.Info
		for selection := (sqlq.ListQuery{}); len(stored) == 0 || selection.After != ""; {
			page, next, err := q.List(t.Context(), selection)
			require.NoError(t, err)
			require.NotEmpty(t, page)
			stored = append(stored, page...)
			selection.After = next
			if len(stored) == len(msgs) {
				break
			}
		}
		require.Len(t, stored, len(msgs))
		for i, want := range msgs {
			m := stored[i].Message
			require.Equal(t, []any{string(want.Body), want.Key, want.Type, want.Headers}, []any{string(m.Body), m.Key, m.Type, m.Headers}, "%s, message %d", name, i)
		}
	}
}

func batchIsolatesRejectedRows(t *testing.T, open func() Client) {
	c := open()
	Create(t, c.DB, mainQueue)
	Exec(t, c.DB, "CREATE UNIQUE INDEX one_key ON jobs (queue, msg_key)")
	msgs := numbered(40)
	for i := range msgs {
		msgs[i].Key = strconv.Itoa(i % 37)
	}
	for name, enqueue := range enqueuers(t, c, watch(c.DB)) {
		q := engine.NewQueue(c.DB, sqlq.Standard("jobs", name))
		got, err := enqueue(q, msgs...)
		for i, err := range settle.PublishErrors(err, len(msgs)) {
			assert.Equal(t, i >= 37, err != nil, "%s, message %d: %v", name, i, err)
			assert.Equal(t, i >= 37, settle.IsPermanent(err), "%s, message %d: %v", name, i, err)
		}
		assertReceipts(t, q, got, msgs, 0, 33, 36)
		assert.Equal(t, 37, One[int](t, c.DB, "SELECT count(*) FROM jobs WHERE queue = '"+name+"'"))
	}
}

// batchMeetsNewTrigger checks a trigger that discards rows, created after the publisher has read
// the table.
func batchMeetsNewTrigger(t *testing.T, open func() Client) {
	c := open()
	if c.DB.Dialect.Name() == "mysql" {
		t.Skip("triggers cannot discard rows")
	}
	ways := enqueuers(t, c, watch(c.DB))
	queues := make(map[string]*engine.Queue)
	for name := range ways {
		for _, group := range []string{name, name + " with keys"} {
			queues[group] = Create(t, c.DB, sqlq.Standard("jobs", group))
			require.NoError(t, queues[group].Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: "first"}}))
		}
	}
	box := createOutbox(t, c)
	recorder := newOutbox(c)
	require.NoError(t, errors.Join(box.Publisher().Publish(t.Context(), numbered(2)...), recorder.Publisher().Publish(t.Context(), numbered(2)...)))
	DiscardInserts(t, c.DB, "jobs", "msg_key")
	DiscardInserts(t, c.DB, "outbox", "msg_key")

	assertLost := func(name string, err error) {
		for i, err := range settle.PublishErrors(err, 3) {
			assert.Equal(t, i == 1, err != nil, "%s, message %d: %v", name, i, err)
			assert.Equal(t, i == 1, settle.IsPermanent(err), "%s, message %d: %v", name, i, err)
		}
	}
	msgs := numbered(3)
	msgs[1].Key = "odd"
	assertLost("outbox", box.Publisher().Publish(t.Context(), msgs...))
	assert.ErrorContains(t, inTx(t, c, func(tx engine.Execer) error { return recorder.Record(t.Context(), tx, msgs...) }), "recording message 1")
	assert.Equal(t, 6, One[int](t, c.DB, "SELECT count(*) FROM outbox"))
	for group, q := range queues {
		name, keyed := strings.CutSuffix(group, " with keys")
		for i := range msgs {
			msgs[i].Unique.Key = ""
			if keyed {
				msgs[i].Unique.Key = strconv.Itoa(i)
			}
		}
		got, err := ways[name](q, msgs...)
		assertLost(group, err)
		assertReceipts(t, q, got, msgs, 0, 2)
		assert.Equal(t, 3, One[int](t, c.DB, "SELECT count(*) FROM jobs WHERE queue = '"+group+"'"), group)
	}
}

func batchOfUniqueKeys(t *testing.T, open func() Client) {
	c := open()
	s := watch(c.DB)
	msgs := numbered(12)
	for i := range msgs {
		msgs[i].Unique = settle.Unique{Key: fmt.Sprintf(`"%d`, i%10), Tell: true}
	}
	for name, enqueue := range enqueuers(t, c, s) {
		q := Create(t, c.DB, sqlq.Standard("jobs", name))
		require.NoError(t, q.Publish(t.Context(), msgs[4]))
		s.inserts.Store(0)
		got, err := enqueue(q, msgs...)
		for i, err := range settle.PublishErrors(err, len(msgs)) {
			duplicate := i == 4 || i >= 10
			assert.Equal(t, duplicate, errors.Is(err, settle.ErrDuplicate), "%s, message %d: %v", name, i, err)
			assert.Equal(t, duplicate, err != nil, "%s, message %d: %v", name, i, err)
			if got != nil {
				assert.Equal(t, sqlq.Receipt{ID: got[i%10].ID, Duplicate: duplicate}, got[i], "%s, message %d", name, i)
			}
		}
		assertReceipts(t, q, got, msgs, 0, 3, 4, 5, 9)
		assert.Equal(t, 10, One[int](t, c.DB, "SELECT count(*) FROM jobs WHERE queue = '"+name+"'"))
		if c.DB.Dialect.Name() == "postgres" {
			assert.EqualValues(t, 1, s.inserts.Load(), "%s: a repeated key takes no statement", name)
		}
	}
	if c.DB.Dialect.Name() == "postgres" {
		tx := c.Begin(t)
		require.Error(t, engine.NewQueue(c.DB, sqlq.Standard("jobs", "Publish")).PublishIn(t.Context(), tx.Execer, msgs[:3]...))
		assert.Equal(t, 10, One[int](t, c.DB, "SELECT count(*) FROM (SELECT 1 FROM jobs WHERE queue = 'Publish' FOR UPDATE SKIP LOCKED) AS free"),
			"the transaction should not lock the jobs that it duplicates")
	}
}

func batchIntoOutbox(t *testing.T, open func() Client) {
	c := open()
	s := watch(c.DB)
	box := createOutbox(t, c)
	msgs := numbered(40)
	for i := range msgs {
		msgs[i].To = "orders"
		msgs[i].Key = "k"
		msgs[i].Type = "order.placed"
	}
	msgs[3].Expires = time.Hour
	s.inserts.Store(0)
	require.NoError(t, box.Publisher().Publish(t.Context(), msgs[:4]...))
	require.NoError(t, inTx(t, c, func(tx engine.Execer) error { return box.Record(t.Context(), spiedUserTx{tx, s}, msgs[4:]...) }))
	assert.LessOrEqual(t, s.inserts.Load(), int64(6))
	assert.Equal(t, 1, One[int](t, c.DB, "SELECT count(expires_at) FROM outbox_relay"))
	sent := relay(t, newOutbox(open()))
	for _, want := range msgs {
		m := await(t, sent)
		require.Equal(t, []string{string(want.Body), want.To, want.Key, want.Type}, []string{string(m.Body), m.To, m.Key, m.Type})
	}
}
