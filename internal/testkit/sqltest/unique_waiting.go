package sqltest

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

var (
	whileWaiting = settle.Unique{Key: "k", Scope: settle.UniqueWhileWaiting}
	replacing    = settle.Unique{Key: "k", Replace: true}
)

// UniqueWhileWaiting tests Unique.Scope, Unique.Replace and the release of held keys. Each subtest
// has its own queue in one database.
func UniqueWhileWaiting(t *testing.T, db *engine.Database) {
	standard := func(group string, f sqlq.Form) sqlq.Table {
		table := In(sqlq.Standard("jobs", group), f)
		table.Priority = "priority"
		return table
	}
	Create(t, db, standard("main", sqlq.Lease{}))
	queues := 0
	run := func(name string, f sqlq.Form, test func(*testing.T, *engine.Queue)) {
		queues++
		q := engine.NewQueue(db, standard(fmt.Sprint("q", queues), f))
		t.Run(fmt.Sprintf("%s/%T", name, f), func(t *testing.T) { test(t, q) })
	}
	for _, f := range []sqlq.Form{sqlq.Lease{}, sqlq.AdvisoryLock{}} {
		run("a run gets one successor", f, oneSuccessor)
		run("replace", f, replacesWaiting)
		run("no change is missed", f, noChangeMissed)
	}
	run("retry delay", sqlq.Lease{}, retryDelayWaits)
	run("expired lease", sqlq.Lease{}, expiredLeaseRuns)
	run("consumer with another form", sqlq.Lease{}, otherFormRuns)
	if !db.OneWriter {
		run("consumer with a row lock", sqlq.Lease{}, rowLockRuns)
	}
	run("caller's transaction", sqlq.Lease{}, waitingInTransaction)
	run("concurrent publishers", sqlq.Lease{}, concurrentWaiting)
	run("held keys", sqlq.Lease{}, releasesHolds)
	run("keys that a collation equates", sqlq.Lease{}, func(t *testing.T, q *engine.Queue) {
		require.True(t, publishUnique(t, q, whileWaiting))
		err := q.Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: "k ", Scope: settle.UniqueWhileWaiting}})
		if !settle.IsPermanent(err) {
			requireLen(t, q, 2)
		}
	})
	t.Run("text ids, no groups and kept rows", func(t *testing.T) {
		table := sqlq.Standard("named", "")
		table.IDType = "varchar(40)"
		table.ProcessedAt = "processed_at"
		q := Create(t, db, table)
		oneSuccessor(t, q)
		require.NoError(t, q.Publish(t.Context(), settle.Message{ID: "a"}))
		err := q.Publish(t.Context(), settle.Message{ID: "a", Unique: replacing})
		assert.True(t, settle.IsPermanent(err), "the id is taken: %v", err)
	})
	t.Run("unsupported forms", func(t *testing.T) {
		uncounted := standard("main", sqlq.AdvisoryLock{})
		uncounted.Attempt = ""
		tables := map[string]sqlq.Table{"set Table.Attempt": uncounted}
		if !db.OneWriter {
			tables["set Table.Form to Lease"] = standard("main", sqlq.RowLock{})
		}
		for fix, table := range tables {
			err := engine.NewQueue(db, table).Publish(t.Context(), settle.Message{Unique: whileWaiting})
			assert.ErrorContains(t, err, fix)
			assert.True(t, settle.IsPermanent(err))
		}
	})
}

func enqueueKeyed(t testing.TB, q *engine.Queue, body string, u settle.Unique) sqlq.Receipt {
	t.Helper()
	receipts, err := q.Enqueue(t.Context(), settle.Message{Body: []byte(body), Unique: u})
	require.NoError(t, err)
	require.NotEmpty(t, receipts[0].ID)
	return receipts[0]
}

func requireLen(t testing.TB, q *engine.Queue, want int) {
	t.Helper()
	n, err := q.Len(t.Context())
	require.NoError(t, err)
	require.Equal(t, want, n)
}

func oneSuccessor(t *testing.T, q *engine.Queue) {
	first := enqueueKeyed(t, q, "first", whileWaiting)
	assert.False(t, first.Duplicate)
	assert.Equal(t, sqlq.Receipt{ID: first.ID, Duplicate: true}, enqueueKeyed(t, q, "skipped", whileWaiting))
	c := Open(t, q, settle.Registration{})
	running := Receive(t, c, 1)[0]
	assert.False(t, publishUnique(t, q, settle.Unique{Key: "k"}), "the default scope still sees the running message")

	second := enqueueKeyed(t, q, "second", whileWaiting)
	assert.False(t, second.Duplicate)
	assert.False(t, publishUnique(t, q, whileWaiting), "the successor waits")
	info, err := q.GetUnique(t.Context(), "k")
	require.NoError(t, err)
	assert.Equal(t, second.ID, info.ID)

	require.NoError(t, Settle(c, running, Retry))
	assert.Equal(t, sqlq.Receipt{ID: second.ID, Duplicate: true}, enqueueKeyed(t, q, "skipped", whileWaiting))
	assert.ElementsMatch(t, []string{"first", "second"}, Drain(t, c, 2), "the retry and its successor both run")
	requireLen(t, q, 0)
}

func replacesWaiting(t *testing.T, q *engine.Queue) {
	old := settle.Message{Body: []byte("old"), Type: "a", Headers: settle.Headers{"old": "1"}, Priority: 1, Delay: time.Minute, Unique: replacing}
	later := settle.Message{Body: []byte("later"), Type: "b", Key: "line", Headers: settle.Headers{"new": "2"}, Priority: 5, Delay: time.Hour, Unique: replacing}
	receipts, err := q.Enqueue(t.Context(), old, later)
	require.NoError(t, err)
	id := receipts[0].ID
	require.Equal(t, []sqlq.Receipt{{ID: id}, {ID: id, Duplicate: true}}, receipts)
	info, err := q.Get(t.Context(), id)
	require.NoError(t, err)
	got := info.Message
	assert.Equal(t, []any{later.Body, "b", "line", later.Headers, 5}, []any{got.Body, got.Type, got.Key, got.Headers, got.Priority})
	assert.WithinDuration(t, time.Now().Add(time.Hour), info.Due, 10*time.Minute)

	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("now"), Unique: replacing}))
	c := Open(t, q, settle.Registration{})
	running := Receive(t, c, 1)[0]
	assert.Empty(t, running.Headers)
	assert.False(t, enqueueKeyed(t, q, "next", replacing).Duplicate)
	assert.True(t, enqueueKeyed(t, q, "last", replacing).Duplicate)
	info, err = q.Get(t.Context(), id)
	require.NoError(t, err)
	assert.Equal(t, "now", string(info.Message.Body), "the running message is unchanged")
	require.NoError(t, Settle(c, running, Ack))
	assert.Equal(t, []string{"last"}, Drain(t, c, 1))
	requireLen(t, q, 0)
}

func retryDelayWaits(t *testing.T, q *engine.Queue) {
	first := enqueueKeyed(t, q, "failing", replacing)
	c := Open(t, q, settle.Registration{})
	require.NoError(t, Settle(c, Receive(t, c, 1)[0], settle.Verdict{Action: settle.ActionSnooze, Delay: time.Millisecond}))
	assert.False(t, publishUnique(t, q, whileWaiting), "a snoozed message waits")
	require.NoError(t, Settle(c, Receive(t, c, 1)[0], RetryAfter(time.Hour)))
	assert.False(t, publishUnique(t, q, whileWaiting))
	assert.Equal(t, sqlq.Receipt{ID: first.ID, Duplicate: true}, enqueueKeyed(t, q, "fixed", replacing))
	d := Receive(t, c, 1)[0]
	assert.Equal(t, "fixed", string(d.Body))
	assert.Equal(t, 1, d.Attempt)
	assert.Zero(t, d.Snoozes)
	require.NoError(t, Settle(c, d, Ack))
}

// The handler of an expired lease may still be running, and its ack deletes the row.
func expiredLeaseRuns(t *testing.T, q *engine.Queue) {
	id := enqueueKeyed(t, q, "stalled", replacing).ID
	past := "'2020-01-01 00:00:00'"
	if q.Database().OneWriter {
		past = "1"
	}
	Exec(t, q.Database(), "UPDATE jobs SET locked_until = "+past+" WHERE id = "+id)
	assert.False(t, enqueueKeyed(t, q, "next", replacing).Duplicate)
}

func otherFormRuns(t *testing.T, q *engine.Queue) {
	enqueueKeyed(t, q, "first", replacing)
	c := Open(t, engine.NewQueue(q.Database(), In(q.Table(), sqlq.AdvisoryLock{})), settle.Registration{})
	running := Receive(t, c, 1)[0]
	enqueueKeyed(t, q, "second", replacing)
	require.NoError(t, Settle(c, running, Ack))
	requireLen(t, q, 1)
}

func rowLockRuns(t *testing.T, q *engine.Queue) {
	enqueueKeyed(t, q, "first", whileWaiting)
	c := Open(t, engine.NewQueue(q.Database(), In(q.Table(), sqlq.RowLock{})), settle.Registration{})
	running := Receive(t, c, 1)[0]
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	require.Error(t, q.Publish(ctx, settle.Message{Unique: whileWaiting}), "it waits instead of skipping the message")
	require.NoError(t, Settle(c, running, Ack))
}

func waitingInTransaction(t *testing.T, q *engine.Queue) {
	db := q.Database()
	undone := errors.New("undone")
	within := func(body string, u settle.Unique, duplicate bool, end func() error) error {
		return db.Transact(t.Context(), db.DB, func(ex engine.Execer) error {
			receipts, err := q.EnqueueIn(t.Context(), ex, settle.Message{Body: []byte(body), Unique: u})
			require.NoError(t, err)
			assert.Equal(t, duplicate, receipts[0].Duplicate)
			return end()
		})
	}
	enqueueKeyed(t, q, "first", whileWaiting)
	require.ErrorIs(t, within("undone", replacing, true, func() error { return undone }), undone)
	c := Open(t, q, settle.Registration{})
	require.NoError(t, within("skipped", whileWaiting, true, func() error {
		if !db.OneWriter { // where the claim would wait for this transaction
			RequireNoDelivery(t, c, "the job would miss the changes of the transaction")
		}
		return nil
	}))
	running := Receive(t, c, 1)[0]
	assert.Equal(t, "first", string(running.Body))

	require.ErrorIs(t, within("undone", whileWaiting, false, func() error { return undone }), undone)
	requireLen(t, q, 1)
	acked := make(chan error, 1)
	require.NoError(t, within("second", whileWaiting, false, func() error {
		go func() { acked <- Settle(c, running, Ack) }()
		return nil
	}))
	require.NoError(t, await(t, acked))
	assert.Equal(t, []string{"second"}, Drain(t, c, 1))
}

func concurrentWaiting(t *testing.T, q *engine.Queue) {
	m := settle.Message{Unique: whileWaiting}
	m.Unique.Tell = true
	OnePublisherWins(t, func() error { return q.Publish(t.Context(), m) })
	c := Open(t, q, settle.Registration{})
	running := Receive(t, c, 1)[0]
	OnePublisherWins(t, func() error { return q.Publish(t.Context(), m) })
	requireLen(t, q, 2)
	require.NoError(t, Settle(c, running, Ack))
}

// noChangeMissed races publishers against workers. Each change must be seen by a run without the help
// of a later change to the same key.
func noChangeMissed(t *testing.T, q *engine.Queue) {
	const keys, publishers, changes = 2, 4, 8
	var version, seen [keys]atomic.Int64
	var ran sync.Map // the bodies
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			key, _ := strconv.Atoi(d.Type)
			v := version[key].Load()
			old := seen[key].Load()
			for v > old && !seen[key].CompareAndSwap(old, v) {
				old = seen[key].Load()
			}
			ran.Store(string(d.Body), true)
			return settle.Ack()
		}, settle.Options{Workers: 2})
	})
	db := q.Database()
	for round := range changes {
		var all sync.WaitGroup
		for p := range publishers {
			all.Go(func() {
				key := p % keys
				m := settle.Message{Type: strconv.Itoa(key), Body: fmt.Append(nil, round, key), Unique: settle.Unique{Key: strconv.Itoa(key), Scope: settle.UniqueWhileWaiting, Replace: round%2 == 0}}
				if p < keys {
					version[key].Add(1)
					assert.NoError(t, q.Publish(t.Context(), m))
					return
				}
				var err error
				for tried := false; !tried || isMySQLLockTimeout(err); tried = true {
					err = db.Commit(t.Context(), func(ex engine.Execer) error {
						defer version[key].Add(1) // as if it became visible with the commit
						return q.PublishIn(t.Context(), ex, m)
					})
				}
				assert.NoError(t, err)
			})
		}
		all.Wait()
		if t.Failed() {
			break
		}
		for key := range keys {
			require.Eventually(t, func() bool {
				_, ok := ran.Load(fmt.Sprint(round, key))
				return seen[key].Load() == version[key].Load() && (ok || round%2 != 0)
			}, Deadline, time.Millisecond, "round %d, key %d", round, key)
		}
	}
	require.NoError(t, stop())
}

func releasesHolds(t *testing.T, q *engine.Queue) {
	ctx := t.Context()
	db := q.Database()
	held := settle.Unique{Key: "k", For: time.Hour}
	require.True(t, publishUnique(t, q, settle.Unique{Key: "k"}))
	require.ErrorIs(t, q.ReleaseUnique(ctx, "k"), sqlq.ErrNotFound, "a key without For is not a hold")
	require.True(t, publishUnique(t, q, held))
	until, err := q.GetUniqueHold(ctx, "k")
	require.NoError(t, err)
	assert.WithinDuration(t, time.Now().Add(time.Hour), until, 10*time.Minute)

	undone := errors.New("undone")
	require.ErrorIs(t, db.Transact(ctx, db.DB, func(ex engine.Execer) error {
		require.ErrorIs(t, q.ReleaseUniqueIn(ctx, ex, "other\x00"), sqlq.ErrNotFound)
		require.NoError(t, q.ReleaseUniqueIn(ctx, ex, "k"))
		return undone
	}), undone)
	assert.False(t, publishUnique(t, q, held))
	require.NoError(t, q.ReleaseUnique(ctx, "k"))
	_, err = q.GetUniqueHold(ctx, "k")
	require.ErrorIs(t, err, sqlq.ErrNotFound)
	assert.True(t, publishUnique(t, q, held))
	requireLen(t, q, 3)

	require.True(t, publishUnique(t, q, settle.Unique{Key: "brief", For: time.Microsecond}))
	require.Eventually(t, func() bool {
		_, err := q.GetUniqueHold(ctx, "brief")
		return errors.Is(err, sqlq.ErrNotFound)
	}, Deadline, time.Millisecond, "an expired hold is free")
}
