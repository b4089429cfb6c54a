package inbox_test

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var errOops = errors.New("oops")

// An ack commits the mark and the handler's writes. Every other outcome rolls both back.
func TestHandle_CommitsOnlyOnAck(t *testing.T) {
	t.Parallel()
	everyKindIn(t, nil, func(t *testing.T, db *database) {
		var snoozed atomic.Bool
		for name, c := range map[string]struct {
			outcome        func(*settle.Delivery) settle.Outcome
			effects, marks int
			calls          int // for the message and its copy
			dead           int
		}{
			"ack":         {outcome: ack, effects: 1, marks: 1, calls: 1},
			"stand-in":    {outcome: func(*settle.Delivery) settle.Outcome { return settle.Event("archived", nil).Or(settle.Ack()) }, effects: 1, marks: 1, calls: 1},
			"drop":        {outcome: func(*settle.Delivery) settle.Outcome { return settle.Drop(errOops) }, calls: 2},
			"dead-letter": {outcome: func(*settle.Delivery) settle.Outcome { return settle.DeadLetter(errOops) }, calls: 2, dead: 2},
			"retry":       {outcome: func(*settle.Delivery) settle.Outcome { return settle.Retry(errOops) }, calls: 4, dead: 2},
			"none":        {outcome: func(*settle.Delivery) settle.Outcome { return settle.Outcome{} }, calls: 4, dead: 2},
			"panic":       {outcome: func(*settle.Delivery) settle.Outcome { panic("oops") }, calls: 4, dead: 2},
			"snooze, then ack": {outcome: func(*settle.Delivery) settle.Outcome {
				if !snoozed.Swap(true) {
					return settle.Snooze(0)
				}
				return settle.Ack()
			}, effects: 1, marks: 1, calls: 2},
			"retry, then ack": {outcome: func(d *settle.Delivery) settle.Outcome {
				if d.Attempt == 1 {
					return settle.RetryAfter(time.Millisecond, errOops)
				}
				return settle.Ack()
			}, effects: 1, marks: 1, calls: 2},
		} {
			b := db.newInbox(t, billing())
			var broker settlemem.Broker
			q := broker.Queue("orders")
			var calls atomic.Int64
			stop := serve(t, b, q, db.writer(func(d *settle.Delivery) settle.Outcome { calls.Add(1); return c.outcome(d) }),
				settle.Options{MaxAttempts: 2, DeadLetter: "dead"})
			publish(t, q, name)
			awaitEmpty(t, q)
			publish(t, q, name)
			awaitEmpty(t, q)
			require.NoError(t, stop())
			assert.Equal(t, c.effects, db.count(t, "effects"), name)
			assert.Equal(t, c.marks, db.count(t, "inbox"), name)
			assert.EqualValues(t, c.calls, calls.Load(), name)
			assert.Equal(t, c.dead, broker.Queue("dead").Len(), name)
			db.exec(t, "DELETE FROM effects")
			db.exec(t, "DELETE FROM inbox")
		}
	})
}

func TestHandle_IgnoresPanicInSkipped(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		o := billing()
		o.Skipped = func(*settle.Delivery) { panic("no metrics") }
		var broker settlemem.Broker
		q := broker.Queue("orders")
		serve(t, db.newInbox(t, o), q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
		publish(t, q, "m", "m", "m")
		awaitEmpty(t, q)
		assert.Equal(t, 1, db.count(t, "effects"))
		assert.Zero(t, broker.Queue("dead").Len())
	})
}

func TestHandle_WorksWithWrappedPool(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		wrapped, err := wrap(db.variant, db.url)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, wrapped.close()) })
		b := wrapped.newInbox(t, billing())
		q := new(settlemem.Broker).Queue("orders")
		serve(t, b, q, wrapped.writer(func(d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				return settle.Retry(errOops)
			}
			return settle.Ack()
		}), settle.Options{Workers: 2})
		publish(t, q, slices.Concat(ids(0, 20), ids(0, 20))...)
		awaitEmpty(t, q)
		assert.Equal(t, 20, db.count(t, "effects"))
	})
}

// The second delivery waits for the first. Its handler runs only if the first rolls back.
func TestHandle_SerializesConcurrentDuplicates(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		for _, commits := range []bool{true, false} {
			options := billing()
			options.SameMessages = true
			b := db.newInbox(t, options)
			var broker settlemem.Broker
			// Two consumers receive the same message.
			one := broker.Queue("one")
			two := broker.Queue("two")
			started := make(chan struct{})
			proceed := make(chan struct{})
			var second atomic.Int64
			o := settle.Options{MaxAttempts: 1, DeadLetter: "dead"}
			serve(t, b, one, db.writer(func(*settle.Delivery) settle.Outcome {
				close(started)
				<-proceed
				if commits {
					return settle.Ack()
				}
				return settle.DeadLetter(errOops)
			}), o)
			serve(t, b, two, db.writer(func(*settle.Delivery) settle.Outcome { second.Add(1); return settle.Ack() }), o)
			publish(t, one, "m")
			<-started
			publish(t, two, "m")
			time.Sleep(300 * time.Millisecond) // long enough for the second handler to start by mistake
			assert.Equal(t, 1, two.Len(), "the second delivery waits")
			assert.Zero(t, second.Load())
			close(proceed)
			awaitEmpty(t, one)
			awaitEmpty(t, two)
			assert.Equal(t, 1, db.count(t, "effects"))
			assert.Equal(t, !commits, second.Load() == 1)
			assert.Equal(t, !commits, broker.Queue("dead").Len() == 1, "waiting uses no attempt")
			db.exec(t, "DELETE FROM effects")
			db.exec(t, "DELETE FROM inbox")
		}
	})
}

// Consumers with different names each handle the same message once.
func TestConsumersShareATable(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		var broker settlemem.Broker
		for _, consumer := range []string{"billing", "Billing", "shipping"} {
			o := billing()
			o.Consumer = consumer
			b := db.newInbox(t, o)
			q := broker.Queue(consumer)
			serve(t, b, q, db.writer(ack), settle.Options{})
			publish(t, q, "m", "M", "m")
			awaitEmpty(t, q)
		}
		assert.Equal(t, 6, db.count(t, "effects"))
	})
}

// An empty or unstorable id counts as a failed attempt, and the dead letter names the reason.
func TestHandle_DeadLettersMessageWithUnusableID(t *testing.T) {
	t.Parallel()
	var long strings.Builder
	for range 200 {
		long.WriteString(schema.NewID())
	}
	everyKind(t, func(t *testing.T, db *database) {
		for _, c := range []struct{ id, wantErr string }{
			{"", "the message has no id"},
			{long.String(), "cannot store the message id: column \"id\""},
			{"a\x00b", "NUL byte"},
		} {
			if db.kind == sqltest.SQLite && len(c.id) > 1000 {
				continue // SQLite has no length limit
			}
			b := db.newInbox(t, billing())
			var broker settlemem.Broker
			q := broker.Queue("orders")
			calls := 0
			stop := serve(t, b, q, func(context.Context, engine.Execer, *settle.Delivery) settle.Outcome { calls++; return settle.Ack() },
				settle.Options{MaxAttempts: 3, DeadLetter: "dead"})
			publish(t, q, c.id)
			awaitEmpty(t, q)
			require.NoError(t, stop())
			assert.Zero(t, calls)
			dead := broker.Queue("dead").Messages()
			require.Len(t, dead, 1)
			assert.Contains(t, dead[0].Headers.Get(settle.HeaderDeadCause), c.wantErr)
			assert.Equal(t, "3", dead[0].Headers.Get(settle.HeaderDeadAttempt))
		}
	})
}

// MySQL compares "a" and "a " as equal. The second message is dead-lettered, not skipped.
func TestHandle_IDWithTrailingSpaceIsNotLost(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.newInbox(t, billing())
		var broker settlemem.Broker
		q := broker.Queue("orders")
		stop := serve(t, b, q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
		publish(t, q, "a", "a ", "a")
		awaitEmpty(t, q)
		require.NoError(t, stop())
		dead := broker.Queue("dead").Messages()
		assert.Equal(t, 2, db.count(t, "effects")+len(dead))
		if db.kind == sqltest.SQLite || db.kind == sqltest.Postgres {
			assert.Empty(t, dead)
		} else if assert.Len(t, dead, 1) {
			assert.Contains(t, dead[0].Headers.Get(settle.HeaderDeadCause), `"a " of consumer "billing" compares equal to "a"`)
		}
	})
}

// A message is acked only once its writes are durable, regardless of the session's settings.
func TestHandle_ForcesSynchronousCommit(t *testing.T) {
	t.Parallel()
	for kind, look := range map[string]struct{ setting, want string }{
		sqltest.SQLite: {"PRAGMA synchronous", "2"}, sqltest.Postgres: {"SHOW synchronous_commit", "on"},
	} {
		t.Run(kind, func(t *testing.T) {
			url := sqltest.NewDatabase(t, kind)
			if kind == sqltest.Postgres {
				url += "&synchronous_commit=off"
			}
			db, err := open(kind, url)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, db.close()) })
			b := db.newInbox(t, billing())
			var broker settlemem.Broker
			q := broker.Queue("orders")
			var is string
			stop := serve(t, b, q, func(ctx context.Context, tx engine.Execer, _ *settle.Delivery) settle.Outcome {
				rows, err := tx.Query(ctx, look.setting)
				if err == nil && rows.Next() {
					err = rows.Scan(&is)
				}
				assert.NoError(t, errors.Join(err, rows.Close()))
				return settle.Ack()
			}, settle.Options{})
			publish(t, q, "m")
			awaitEmpty(t, q)
			require.NoError(t, stop())
			assert.Equal(t, look.want, is)
		})
	}
}

func TestOptions_HeaderAndIDSelectMessageID(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		header := billing()
		function := billing()
		header.Header = "event"
		header.Consumer = "by header"
		function.ID = func(d *settle.Delivery) string { return string(d.Body[:1]) }
		function.Consumer = "by function"
		for _, b := range []box{db.newInbox(t, header), db.newInbox(t, function)} {
			var broker settlemem.Broker
			q := broker.Queue("orders")
			stop := serve(t, b, q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
			for _, m := range []settle.Message{
				{ID: "1", Headers: settle.Headers{"event": "a"}, Body: []byte("a1")},
				{ID: "2", Headers: settle.Headers{"event": "a"}, Body: []byte("a2")},
				{ID: "2", Headers: settle.Headers{"event": "b"}, Body: []byte("b")},
			} {
				require.NoError(t, q.Publish(context.Background(), m))
			}
			awaitEmpty(t, q)
			require.NoError(t, stop())
			assert.Equal(t, 2, db.count(t, "effects"), b.Name())
			db.exec(t, "DELETE FROM effects")
		}
	})
}

func TestHandle_RetriesDeadlockWithoutUsingAttempt(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		if db.kind == sqltest.SQLite {
			t.Skip("SQLite has one writer and no deadlocks")
		}
		b := db.newInbox(t, billing())
		db.exec(t, "CREATE TABLE accounts (id int PRIMARY KEY, n int NOT NULL)")
		db.exec(t, "INSERT INTO accounts VALUES (1, 0), (2, 0)")
		var broker settlemem.Broker
		q := broker.Queue("orders")
		var calls atomic.Int64
		both := make(chan struct{})
		serve(t, b, q, func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
			order := []string{"1", "2"}
			if d.ID == "b" {
				order = []string{"2", "1"}
			}
			for i, account := range order {
				if _, err := tx.Exec(ctx, "UPDATE accounts SET n = n + 1 WHERE id = "+account); err != nil {
					return settle.Retry(err)
				}
				if n := calls.Add(1); i == 0 && n == 2 {
					close(both) // each has its first account locked
				}
				<-both
			}
			return settle.Ack()
		}, settle.Options{Workers: 2, MaxAttempts: 1, DeadLetter: "dead"})
		publish(t, q, "a", "b")
		awaitEmpty(t, q)
		assert.Zero(t, broker.Queue("dead").Len())
		assert.Equal(t, 4, sqltest.One[int](t, db.Database, "SELECT sum(n) FROM accounts"))
		assert.Equal(t, 2, db.count(t, "inbox"))
		assert.EqualValues(t, 5, calls.Load(), "one handler ran again")
	})
}

// The handler ignores an SQL error that aborted its transaction. The message must not be marked.
func TestHandle_AckOfAbortedTransactionFails(t *testing.T) {
	t.Parallel()
	db, err := open(sqltest.Postgres, sqltest.NewDatabase(t, sqltest.Postgres))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.close()) })
	b := db.newInbox(t, billing())
	var broker settlemem.Broker
	q := broker.Queue("orders")
	serve(t, b, q, func(ctx context.Context, tx engine.Execer, _ *settle.Delivery) settle.Outcome {
		_, _ = tx.Exec(ctx, "INSERT INTO nowhere VALUES (1)")
		return settle.Ack()
	}, settle.Options{MaxAttempts: 2, DeadLetter: "dead"})
	publish(t, q, "m")
	awaitEmpty(t, q)
	assert.Zero(t, db.count(t, "inbox"))
	require.Equal(t, 1, broker.Queue("dead").Len())
	assert.Contains(t, broker.Queue("dead").Messages()[0].Headers.Get(settle.HeaderDeadCause), "handler transaction aborted")
}

// Timeout cancels the handler's context and rolls back its writes.
func TestTimeout(t *testing.T) {
	everyKind(t, func(t *testing.T, db *database) {
		b := db.newInbox(t, billing())
		var broker settlemem.Broker
		q := broker.Queue("orders")
		var cause atomic.Value
		serve(t, b, q, func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
			if err := db.write(context.WithoutCancel(ctx), tx, d); err != nil || d.Attempt > 1 {
				return settle.Ack()
			}
			<-ctx.Done()
			cause.Store(context.Cause(ctx))
			return settle.Retry(ctx.Err())
		}, settle.Options{Timeout: 100 * time.Millisecond})
		publish(t, q, "m")
		awaitEmpty(t, q)
		assert.Equal(t, settle.ErrTimeout, cause.Load())
		assert.Equal(t, 1, db.count(t, "effects"))
	})
}

// After the mark is committed, a redelivery would be acked without running the event. An event
// outcome therefore fails with an error that recommends HandleTx.
func TestHandle_RejectsQueueTableEvent(t *testing.T) {
	t.Parallel()
	db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	table := sqlq.Standard("jobs", "orders")
	table.Events = map[string][]string{"archived": {"DELETE FROM jobs WHERE id = :id"}}
	orders := db.Queue(table)
	b := inbox.New(db, billing())
	require.NoError(t, orders.CreateTable(t.Context()))
	require.NoError(t, b.CreateTable(t.Context()))
	require.NoError(t, orders.Publish(t.Context(), settle.Message{ID: "m"}))
	sqltest.Serve(t, func(rt *settle.Runtime) {
		b.Handle(rt, orders, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome {
			return settle.Event("archived", nil).Or(settle.Ack())
		}, settle.Options{MaxAttempts: 1, DeadLetter: "dead", Timeout: sqltest.Deadline})
	})
	require.Eventually(t, func() bool {
		return sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs WHERE queue = 'dead' AND cause LIKE '%use HandleTx%'") == 1
	}, sqltest.Deadline, time.Millisecond)
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM inbox"))
}

// The poll interval is an hour, so only a wake-up can deliver the published message in time.
func TestHandle_CommitWakesLocalConsumers(t *testing.T) {
	url := sqltest.NewDatabase(t, sqltest.SQLite)
	db, err := sqlite.Open(url, sqlite.Options{Poll: time.Hour})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	next := db.Queue(sqlq.Standard("jobs", "next"))
	require.NoError(t, next.CreateTable(context.Background()))
	b := inbox.New(db, billing())
	require.NoError(t, b.CreateTable(context.Background()))
	q := new(settlemem.Broker).Queue("orders")
	came := make(chan string, 1)
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(next, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			came <- string(d.Body)
			return settle.Ack()
		}, settle.Options{})
		b.Handle(rt, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
			if err := next.In(tx).Publish(ctx, settle.Message{Body: d.Body}); err != nil {
				return settle.Retry(err)
			}
			return settle.Ack()
		}, settle.Options{Timeout: sqltest.Deadline})
	})
	time.Sleep(100 * time.Millisecond) // let the table's consumer poll once and go idle
	publish(t, q, "m")
	select {
	case body := <-came:
		assert.Equal(t, "m", body)
	case <-time.After(sqltest.Deadline):
		t.Fatal("the consumer was not woken")
	}
}
