package job_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// waitReads counts the statements of waiters.
type waitReads struct{ rows, polls atomic.Int32 }

func countWaitReads(db *engine.Database) *waitReads {
	reads := new(waitReads)
	db.DB = spyDB{db.DB, func(statements []engine.Step) {
		switch sql := statements[0].SQL; {
		case !strings.Contains(sql, "CASE WHEN t."): // the state
		case strings.Contains(sql, "payload"):
			reads.rows.Add(1)
		default:
			reads.polls.Add(1)
		}
	}}
	return reads
}

func (r *waitReads) awaitPolls(t *testing.T, more int32) {
	want := r.polls.Load() + more
	require.Eventually(t, func() bool { return r.polls.Load() >= want }, sqltest.Deadline, time.Millisecond)
}

func TestWait_SharesPollsOfTheState(t *testing.T) {
	eachShop(t, 5*time.Minute, onFakeClock(func(t *testing.T, s *shop) {
		const waiters = 100
		var ids []string
		for range waiters {
			ids = append(ids, s.submit(t, nil))
		}
		require.NoError(t, errOf(s.queue.Get(t.Context(), ids[0]))) // reads the table's columns
		reads := countWaitReads(s.Database())
		var ended sync.WaitGroup
		for _, id := range ids {
			ended.Go(func() {
				result, err := wait[string](t, s, id)
				assert.NoError(t, err)
				assert.Equal(t, id, result)
			})
		}
		require.Eventually(t, func() bool { return reads.rows.Load() >= waiters }, sqltest.Deadline, time.Millisecond)
		// A waiter that leaves does not affect another one of the same job.
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		assert.ErrorIs(t, errOf(job.Wait[string](short, s.queue, ids[0])), job.ErrNotFinished)
		reads.awaitPolls(t, 2)
		sqltest.Exec(t, s.Database(), `UPDATE jobs SET processed_at = created_at, final_state = 'succeeded', result = concat('"', id, '"')`)
		ended.Wait()

		t.Logf("%d whole rows, %d polls", reads.rows.Load(), reads.polls.Load())
		assert.LessOrEqual(t, reads.rows.Load(), int32(2*(waiters+1)), "each waiter reads its row at the start and at the end")
		assert.Less(t, reads.polls.Load(), int32(4*waiters), "each waiter has taken part in about eight polls")
	}))
}

type tenantKey struct{}

// tenantDB checks that each query has the tenant of the caller.
type tenantDB struct {
	engine.DB
	t *testing.T
}

func (d tenantDB) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	assert.Equal(d.t, "acme", ctx.Value(tenantKey{}))
	return d.DB.Query(ctx, sql, args...)
}

func TestWait_PollsWithTheCallersContextIfSessionsVary(t *testing.T) {
	db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{IsolateCallers: true})
	require.NoError(t, err)
	defer db.Close()
	queue := db.Queue(sqlq.Jobs("jobs", "default"))
	require.NoError(t, queue.CreateTable(t.Context()))
	id := enqueue(t, queue, order, "never runs")
	// SQLite's statements get no context, so take it for a server.
	db.Database().OneWriter = false
	db.Database().DB = tenantDB{db.Database().DB, t}
	reads := countWaitReads(db.Database())
	ctx, cancel := context.WithCancel(context.WithValue(t.Context(), tenantKey{}, "acme"))
	defer cancel()
	result := make(chan error, 1)
	go func() { result <- errOf(job.Wait[int](ctx, queue, id)) }()
	reads.awaitPolls(t, 3)
	cancel()
	assert.ErrorIs(t, <-result, context.Canceled)
}

// mirroredQueue embeds a table's queue, but finds the end of a job elsewhere.
type mirroredQueue struct {
	*engine.Queue
	gets int
}

func (q *mirroredQueue) Get(ctx context.Context, id string) (sqlq.Info, error) {
	q.gets++
	if q.gets < 3 {
		return q.Queue.Get(ctx, id)
	}
	return sqlq.Info{State: sqlq.StateCompleted, Final: sqlq.FinalSucceeded, Result: fmt.Append(nil, q.gets)}, nil
}

func TestWait_PollsACustomQueueThroughGet(t *testing.T) {
	s := &shop{database: openTable(t, sqltest.SQLite, sqlq.Jobs("jobs", "default"))}
	id := s.submit(t, nil)
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	for _, queue := range []sqlq.Queue{&mirroredQueue{Queue: s.queue}, struct{ sqlq.Queue }{&mirroredQueue{Queue: s.queue}}} {
		gets, err := job.Wait[int](ctx, queue, id)
		require.NoError(t, err)
		assert.Equal(t, 3, gets)
	}
}
