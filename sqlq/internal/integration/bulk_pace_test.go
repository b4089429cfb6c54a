package integration_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
)

// bulkTable is a job table with delayed jobs, on which a bulk operation is prepared.
type bulkTable struct {
	*testing.T
	db *engine.Database
	q  *engine.Queue
}

const bulkJobs = 1200

func (b bulkTable) exec(statement string) { sqltest.Exec(b.T, b.db, statement) }

// changing returns an operation that changes n jobs in calls of the given size.
func (b bulkTable) changing(action sqlq.JobAction, n, size int) func() error {
	return func() error {
		done, _ := changeInParts(b.T, b.q, rowIDs(n), size, sqlq.JobChange{Action: action, Priority: 1})
		assert.Equal(b, n, done)
		return nil
	}
}

// walking returns an operation that applies an action to every dead letter.
func (b bulkTable) walking(dead deadletter.Queue, action deadletter.Action) func() error {
	return func() error {
		return dead.Walk(b.Context(), deadletter.Query{}, func(*deadletter.Letter) deadletter.Action { return action })
	}
}

func (b bulkTable) purging(purge func(context.Context, time.Duration) (int64, error)) func() error {
	return func() error {
		_, err := purge(b.Context(), 0)
		return err
	}
}

func (b bulkTable) deadLetters() deadletter.Queue {
	b.exec("UPDATE jobs SET queue = 'a.dead', attempt = 2, retry_after = 1")
	return b.q.DeadLetters("a.dead")
}

func (b bulkTable) outbox(records int) *outbox.Box {
	box := outbox.New(b.q, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
	require.NoError(b, box.CreateTable(b.Context()))
	require.NoError(b, box.Publisher().Publish(b.Context(), slices.Repeat([]settle.Message{{To: "orders"}}, records)...))
	return box
}

func (b bulkTable) batches() *batch.Batches {
	batches := batch.New(b.q, batch.Options{})
	require.NoError(b, batches.CreateTable(b.Context()))
	return batches
}

// bulkOperations prepare an operation each, and return it.
var bulkOperations = map[string]func(b bulkTable) func() error{
	"cancel":      func(b bulkTable) func() error { return b.changing(sqlq.JobCancel, bulkJobs, bulkJobs) },
	"run":         func(b bulkTable) func() error { return b.changing(sqlq.JobRunNow, bulkJobs, bulkJobs) },
	"priority":    func(b bulkTable) func() error { return b.changing(sqlq.JobSetPriority, bulkJobs, bulkJobs) },
	"many queues": func(b bulkTable) func() error { return b.changing(sqlq.JobCancel, 20, 2) },
	"one by one":  func(b bulkTable) func() error { return b.changing(sqlq.JobCancel, 10, 1) },
	"redrive":     func(b bulkTable) func() error { return b.walking(b.deadLetters(), deadletter.ActionRedrive) },
	"delete":      func(b bulkTable) func() error { return b.walking(b.deadLetters(), deadletter.ActionDelete) },
	"run again": func(b bulkTable) func() error {
		b.exec("UPDATE jobs SET processed_at = 1")
		return b.changing(sqlq.JobRunAgain, 500, 500)
	},
	"purge": func(b bulkTable) func() error {
		b.exec("UPDATE jobs SET processed_at = 1")
		return b.purging(b.q.Purge)
	},
	"cancel a batch": func(b bulkTable) func() error {
		created, err := b.batches().Create(b.Context())
		require.NoError(b, err)
		require.NoError(b, created.Publish(b.Context(), make([]settle.Message, bulkJobs)...))
		return func() error { return created.Cancel(b.Context()) }
	},
	"purge batches": func(b bulkTable) func() error {
		batches := b.batches()
		b.exec("INSERT INTO jobs_batches (id, name, state, created_at, finished_at, dead_table, completions) SELECT id, '', 'succeeded', 1, 1, '', '[]' FROM jobs")
		return b.purging(batches.Purge)
	},
	"redrive an outbox": func(b bulkTable) func() error {
		box := b.outbox(10)
		b.exec("UPDATE outbox_relay SET state = 'set aside'")
		return b.walking(box.DeadLetters(), deadletter.ActionRedrive)
	},
	"purge an outbox": func(b bulkTable) func() error {
		box := b.outbox(2 * bulkJobs)
		b.exec("DELETE FROM outbox_relay")
		b.exec("UPDATE outbox SET processed_at = 1")
		return b.purging(box.Purge)
	},
	"purge an inbox": func(b bulkTable) func() error {
		box := inbox.New[any](plainDB{db: b.db}, inbox.Options{Consumer: "billing", Logger: sqltest.Quiet})
		require.NoError(b, box.CreateTable(b.Context()))
		b.exec(fmt.Sprintf("INSERT INTO inbox (consumer, id, handled_at) SELECT 'billing', id + n, id + n FROM jobs, (SELECT 0 AS n UNION SELECT %d)", bulkJobs))
		return b.purging(box.Purge)
	},
}

// Another process polls for SQLite's write lock, so the lock must often be free.
func TestBulkOperations_LetOtherWritersIn(t *testing.T) {
	t.Parallel()
	const commitTime = 20 * time.Millisecond
	for name, prepare := range bulkOperations {
		t.Run(name, func(t *testing.T) {
			fakeclock.Test(t, func(t *testing.T) {
				db := open(t, sqltest.SQLite)
				var commits []time.Time
				isMeasured := false
				watchTransactions(db, func(int) {}, func() {
					if isMeasured {
						commits = append(commits, time.Now())
						time.Sleep(commitTime)
					}
				})
				q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
				addDelayed(t, q, bulkJobs)
				operation := prepare(bulkTable{t, db, q})
				isMeasured = true
				require.NoError(t, operation())

				require.GreaterOrEqual(t, len(commits), 4)
				const inARow = 3 // a batch's cancellation begins with two short transactions
				for i, at := range commits[inARow:] {
					assert.GreaterOrEqual(t, at.Sub(commits[i]), (inARow+1)*commitTime, "no rest after transaction %d", i)
				}
			})
		})
	}
}
