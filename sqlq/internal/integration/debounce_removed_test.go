package integration_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// debouncedLater returns a debounced message that is not due during the test.
func debouncedLater(body string) settle.Message {
	m := debounced(body)
	m.Delay = time.Hour
	return m
}

// nextBody publishes a last message, and returns the body of the first message that c then delivers.
func nextBody(t *testing.T, q *engine.Queue, c settle.Consumer) string {
	t.Helper()
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("last")}))
	d := sqltest.Receive(t, c, 1)[0]
	require.NoError(t, sqltest.Settle(c, d, sqltest.Ack))
	return string(d.Body)
}

func retryIn(delay time.Duration) settle.Verdict {
	return settle.Verdict{Action: settle.ActionRetry, Delay: delay, Cause: errDeclined}
}

func TestDebounce_RemovingTheSuccessorReturnsTheKey(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		ctx := t.Context()
		change := func(q *engine.Queue, id string, action sqlq.JobAction) error {
			other := enqueueOne(t, q, settle.Message{Delay: time.Hour}) // two jobs are changed as a set
			r, err := q.ChangeJobs(ctx, []string{id, other.ID}, sqlq.JobChange{Action: action})
			assert.Equal(t, 2, r.Done)
			return err
		}
		tables := []sqlq.Table{sqlq.Jobs("jobs", "main"), sqlq.Standard("deleting", "main")}
		for _, table := range tables {
			sqltest.Create(t, db, table)
		}
		for name, remove := range map[string]func(q *engine.Queue, id string) error{
			"Cancel": func(q *engine.Queue, id string) error { return q.Cancel(ctx, id) },
			"CancelIn": func(q *engine.Queue, id string) error {
				return db.Commit(ctx, func(tx engine.Execer) error { return q.CancelIn(ctx, tx, id) })
			},
			"JobCancel": func(q *engine.Queue, id string) error { return change(q, id, sqlq.JobCancel) },
			"JobDelete": func(q *engine.Queue, id string) error { return change(q, id, sqlq.JobDelete) },
			"DeleteJobs": func(q *engine.Queue, _ string) error {
				_, err := q.DeleteJobs(ctx, sqlq.JobFilter{Text: "successor"})
				return err
			},
		} {
			for _, table := range tables {
				table.GroupValue = name
				q := engine.NewQueue(db, table)
				c := sqltest.Open(t, q, settle.Registration{})
				enqueueOne(t, q, debounced("first"))
				running := sqltest.Receive(t, c, 1)[0]
				require.NoError(t, remove(q, enqueueOne(t, q, debouncedLater("successor")).ID), name)
				require.NoError(t, sqltest.Settle(c, running, retryIn(0)), name)
				assert.Equal(t, "first", nextBody(t, q, c), name)
				require.NoError(t, c.Close(ctx))
			}
		}
	})
}

func TestDebounce_ReturnsTheKeyToAJobThatWaitsForItsRetry(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		c := sqltest.Open(t, q, settle.Registration{})
		first := enqueueOne(t, q, debounced("first"))
		running := sqltest.Receive(t, c, 1)[0]
		enqueueOne(t, q, debouncedLater("second"))
		require.NoError(t, sqltest.Settle(c, running, retryIn(time.Hour)))
		require.NoError(t, q.Cancel(t.Context(), enqueueOne(t, q, debouncedLater("third")).ID))

		holder, err := q.GetUnique(t.Context(), "k")
		require.NoError(t, err)
		assert.Equal(t, first.ID, holder.ID)
	})
}

func TestDebounce_KeepsAJobThatGetsItsKeyBackAfterItsClaim(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		var q *engine.Queue
		var successor atomic.Pointer[string]
		// A consumer lists the predecessors between the claim of a superseded row and its drop.
		sqltest.CountStatements(db).Before = func(sql string) {
			if !strings.Contains(sql, "THEN 1 ELSE 0 END FROM") || !strings.Contains(sql, "BETWEEN 'superseded0'") {
				return
			}
			if id := successor.Swap(nil); id != nil {
				assert.NoError(t, q.Cancel(t.Context(), *id))
			}
		}
		q = sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		c := sqltest.Open(t, q, settle.Registration{})
		enqueueOne(t, q, debounced("first"))
		running := sqltest.Receive(t, c, 1)[0]
		successor.Store(new(enqueueOne(t, q, debouncedLater("second")).ID))
		require.NoError(t, sqltest.Settle(c, running, retryIn(0)))

		retried := sqltest.Receive(t, c, 1)[0]
		assert.Nil(t, successor.Load())
		assert.Equal(t, "first", string(retried.Body))
		assert.Equal(t, 2, retried.Attempt)
	})
}

func TestDebounce_ReturnsTheKeyToTheLatestPredecessor(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		var ids []string
		for _, body := range []string{"first", "second", "third"} {
			sqltest.Exec(t, db, "UPDATE jobs SET attempt = 2") // the earlier jobs may be running
			ids = append(ids, enqueueOne(t, q, debounced(body)).ID)
		}
		for i := 2; i > 0; i-- {
			require.NoError(t, q.Cancel(t.Context(), ids[i]))
			holder, err := q.GetUnique(t.Context(), "k")
			require.NoError(t, err)
			assert.Equal(t, ids[i-1], holder.ID)
		}
	})
}

// The first body must not run after the second, although its row is still there when a third is cancelled.
func TestDebounce_ReturnsNoKeyToAJobWhoseSuccessorHasRun(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		c := sqltest.Open(t, q, settle.Registration{})
		first := enqueueOne(t, q, debounced("first"))
		running := sqltest.Receive(t, c, 1)[0]
		enqueueOne(t, q, debounced("second"))
		require.NoError(t, sqltest.Settle(c, running, retryIn(time.Hour)))
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], sqltest.Ack))

		require.NoError(t, q.Cancel(t.Context(), enqueueOne(t, q, debouncedLater("third")).ID))
		require.NoError(t, q.Reschedule(t.Context(), first.ID, 0))
		assert.Equal(t, "last", nextBody(t, q, c))
	})
}
