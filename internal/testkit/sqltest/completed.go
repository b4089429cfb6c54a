package sqltest

import (
	"context"
	"fmt"
	"os"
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

// Completed checks that no consumer runs a completed row because its Table lacks ProcessedAt.
func Completed(t *testing.T, fresh func(testing.TB) *engine.Database, forms ...sqlq.Form) {
	t.Run("deploy and rollback", func(t *testing.T) { deployAndRollBack(t, fresh(t)) })
	tables := map[string]sqlq.Table{}
	for _, f := range forms {
		tables[FormName(f)] = In(sqlq.Standard("jobs", "main"), f)
	}
	fifo := sqlq.Standard("jobs", "main")
	fifo.FIFO = true
	tables["FIFO"] = fifo
	for name, table := range tables {
		t.Run("hidden, "+name, func(t *testing.T) { hidesCompleted(t, fresh(t), table) })
		t.Run("completed by a released worker, "+name, func(t *testing.T) { skipsCompleted(t, fresh(t), table) })
	}
}

// deployAndRollBack runs the recorded statements of release 6133a07 alongside a worker with the
// preset, and then alone.
func deployAndRollBack(t *testing.T, db *engine.Database) {
	text, err := os.ReadFile("testdata/version6.sql")
	require.NoError(t, err)
	q := engine.NewQueue(db, sqlq.Jobs("jobs", "main"))
	for _, s := range q.Migrations() {
		run(t, db, s.Up)
	}
	const jobs = 40
	w := upgradeWorkload{t: t, slots: make(chan struct{}, 2*jobs)}
	old := oldRelease{db: db, text: string(text), work: &w}
	for range cap(w.slots) {
		w.slots <- struct{}{}
	}
	var highest atomic.Int64
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = &w
		rt.Handle(q, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			highest.Store(max(highest.Load(), int64(d.Attempt)))
			return w.handle(ctx, d)
		}, settle.Options{})
	})
	ctx, cancel := context.WithCancel(t.Context())
	var released sync.WaitGroup
	defer released.Wait()
	defer cancel()
	Publish(t, q, "first")
	require.Eventually(t, func() bool { return w.acked.Load() == 1 }, Deadline, time.Millisecond)
	var enough atomic.Bool
	released.Go(func() {
		for ctx.Err() == nil && !enough.Load() {
			old.consume(ctx, t)
		}
	})
	for i := 1; i < jobs; i++ {
		require.NoError(t, old.publish(ctx, t, fmt.Sprint("job ", i)))
	}
	require.Eventually(t, func() bool { return w.acked.Load()+old.acked.Load() >= jobs }, Deadline, time.Millisecond)
	enough.Store(true)
	released.Wait()
	require.NoError(t, stop())

	require.NoError(t, old.publish(ctx, t, "after the rollback"))
	for range 4 {
		old.consume(ctx, t)
	}
	assert.EqualValues(t, jobs+1, w.acked.Load()+old.acked.Load())
	assert.EqualValues(t, 2, highest.Load())
	assert.Equal(t, w.acked.Load(), One[int64](t, db, "SELECT count(*) FROM jobs WHERE final_state = 'succeeded' AND attempt = 3"), "each is kept and was not claimed again")
}

// hidesCompleted gives the column a name that a consumer cannot discover. That consumer then runs
// the same conditions as a released one.
func hidesCompleted(t *testing.T, db *engine.Database, table sqlq.Table) {
	keeping := table
	keeping.ProcessedAt = "done_at"
	keeping.Events = map[string][]string{"done": {"UPDATE jobs SET done_at = retry_after, locked_until = NULL WHERE id = :id"}}
	q := Create(t, db, keeping)
	unaware := engine.NewQueue(db, table)
	c := Open(t, q, settle.Registration{})
	var id string
	var before sqlq.Info
	for _, v := range []settle.Verdict{Ack, Drop, {Action: settle.ActionEvent, Event: &settle.NamedEvent{Name: "done"}}, {}} {
		id = enqueueRow(t, q, settle.Message{Key: "k"})
		before = getRow(t, q, id)
		if v == (settle.Verdict{}) {
			require.NoError(t, q.Cancel(t.Context(), id))
		} else {
			require.NoError(t, Settle(c, Receive(t, c, 1)[0], v))
		}
		assert.Equal(t, before.Due, getRow(t, q, id).Due, "readers see the original due time")
	}
	job, err := q.Job(t.Context(), id, "")
	require.NoError(t, err)
	assert.Zero(t, job.Expires)
	require.NoError(t, c.Close(t.Context()))

	assert.ErrorContains(t, unaware.Reschedule(t.Context(), id, 0), "would expire")
	runsOnlyNewRows(t, db, unaware, 4)
}

// skipsCompleted completes a row as release 6133a07 does.
func skipsCompleted(t *testing.T, db *engine.Database, table sqlq.Table) {
	keeping := table
	keeping.ProcessedAt = "processed_at"
	id := enqueueRow(t, Create(t, db, keeping), settle.Message{Key: "k"})
	Exec(t, db, "UPDATE jobs SET processed_at = retry_after, attempt = 2")
	unaware := engine.NewQueue(db, table)
	assert.Equal(t, sqlq.StateCompleted, getRow(t, unaware, id).State)
	n, err := unaware.Len(t.Context())
	require.NoError(t, err)
	assert.Zero(t, n)
	runsOnlyNewRows(t, db, unaware, 1)
}

// runsOnlyNewRows checks that completed rows with the key k neither run nor block that key.
func runsOnlyNewRows(t *testing.T, db *engine.Database, q *engine.Queue, completed int) {
	enqueueRow(t, q, settle.Message{Key: "k", Body: []byte("new")})
	c := Open(t, q, settle.Registration{})
	assert.Equal(t, []string{"new"}, Drain(t, c, 1))
	RequireNoDelivery(t, c, "a completed row was claimed")
	assert.Equal(t, completed, One[int](t, db, "SELECT count(*) FROM jobs"))
}

func enqueueRow(t *testing.T, q *engine.Queue, m settle.Message) (id string) {
	t.Helper()
	receipts, err := q.Enqueue(t.Context(), m)
	require.NoError(t, err)
	return receipts[0].ID
}

func getRow(t *testing.T, q *engine.Queue, id string) sqlq.Info {
	t.Helper()
	info, err := q.Get(t.Context(), id)
	require.NoError(t, err)
	return info
}
