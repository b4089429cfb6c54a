package batch

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// addIdle inserts a closed batch with one pending member for each row of the queue "seed". Their ids sort
// after real ones.
func (f *fixture) addIdle() {
	id := "concat('z', id)"
	f.sql("INSERT INTO jobs_batches (id, name, state, created_at, dead_table, completions) SELECT " + id + ", '', 'closed', 1, '', '[]' FROM jobs WHERE queue = 'seed'")
	f.sql("INSERT INTO jobs (queue, payload, retry_after, batch_id) SELECT 'idle', payload, retry_after, " + id + " FROM jobs WHERE queue = 'seed'")
}

func TestSweep_ReachesEveryBatchInPages(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		b := f.closed()
		require.NoError(t, f.queue("seed").Publish(t.Context(), make([]settle.Message, sweepRows+1)...))
		f.addIdle()
		f.poll()
		assert.Equal(t, Closed, f.status(b).State)
		f.poll()
		assert.Equal(t, Succeeded, f.status(b).State)
		assert.Empty(t, f.sweep.position())
	})
}

func TestSweep_CostsTheSameForAnyNumberOfIdleBatches(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			setUp := func(f *fixture) func() {
				f.addIdle()
				return f.poll
			}
			small, large := readsOfSecondRun(t, kind, 1000, setUp), readsOfSecondRun(t, kind, 10_000, setUp)
			t.Logf("%d reads, and %d with ten times the batches", small, large)
			assert.Less(t, large, 2*small) // an index may have gained a level
		})
	}
}

// countingDB counts queries.
type countingDB struct {
	driver.DB
	queries int
}

func (db *countingDB) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	db.queries++
	return db.DB.Query(ctx, sql, args...)
}

func TestChildren_ReadsManyBatchesWithTwoQueries(t *testing.T) {
	each(t, func(t *testing.T, f *fixture) {
		ids := []string{f.closed("pending").id}
		for i := range 20 {
			ids = append(ids, fmt.Sprint("gone", i))
		}
		counting := &countingDB{DB: f.db.DB}
		f.db.DB = counting
		defer func() { f.db.DB = counting.DB }()
		finished, err := WorkflowJob(f.Batches, workflow.Origin{}, nil).Children(t.Context(), ids)
		require.NoError(t, err)
		assert.Len(t, finished, 20)
		assert.Equal(t, 2, counting.queries)
	}, sqltest.SQLite)
}

func TestRevival_TellsAPostponedChildFromADelayedOne(t *testing.T) {
	created := time.Now().Add(-time.Hour)
	cancelled := created.Add(time.Minute)
	for due, want := range map[time.Time]bool{
		cancelled.Add(postponeBy - time.Second): true,
		created.Add(postponeBy):                 false,
		created.Add(24 * time.Hour):             false,
		created.Add(2 * postponeBy):             false,
	} {
		child := storedChild{created: created, due: due, ended: cancelled}
		assert.Equal(t, want, child.wasPostponed(), due)
	}
}
