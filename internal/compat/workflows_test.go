package compat

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

// workflowsFixture has the formats that release 57e1acda added.
const workflowsFixture = "workflows-57e1acda"

// queues lets an app use the database of a fixture.
type queues struct{ db *engine.Database }

func (q queues) Database() *engine.Database       { return q.db }
func (q queues) Queue(t sqlq.Table) *engine.Queue { return engine.NewQueue(q.db, t) }

func (f fixture) app() *app.App[*engine.Queue] {
	return app.New(queues{f.db.Database()}, app.Config{
		Logger: sqltest.Quiet, KeepCompleted: app.Forever, Batches: batch.Options{Every: 20 * time.Millisecond},
	})
}

// The release left jobs at every kind of wait. After the dump, it finished them itself, and listed the functions
// that it called, their idempotency keys and the jobs' results.
func TestReleasedWorkflows_FinishAsInTheRelease(t *testing.T) {
	for _, kind := range kinds {
		for _, mode := range []string{"unchanged", "migrated"} {
			t.Run(kind+"/"+mode, func(t *testing.T) {
				sqltest.ExtendedOnMySQL.Declare(t, kind)
				t.Parallel()
				loadNamed(t, kind, workflowsFixture, 24).testWorkflows(t, mode)
			})
		}
	}
}

func (f fixture) testWorkflows(t *testing.T, mode string) {
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	ids, wantKeys, wantResults := f.continuation(t, "id"), f.continuation(t, "key"), f.continuation(t, "result")
	require.Len(t, wantResults, 19)
	lastID := sqltest.One[int](t, f.db.Database(), "SELECT max(id) FROM jobs")

	a := f.app()
	flows := a.Queue("flows", 4)
	a.Queue("later", 1)
	a.Router.Use(flow, approval)
	var mu sync.Mutex // guards keys
	keys := map[string]string{}
	flow.Work(a.Router, func(ctx context.Context, name string, d *settle.Delivery) (string, error) {
		id, err := strconv.Atoi(d.ID)
		assert.NoError(t, err)
		s := &script{ctx: ctx, path: name, note: func(ctx context.Context, position string, isPlainStep bool) {
			key := job.IdempotencyKey(ctx)
			if id > lastID {
				key = "of a new job" // which depends on the time of its enqueue
			}
			mu.Lock()
			defer mu.Unlock()
			if earlier, ran := keys[position]; ran {
				assert.False(t, isPlainStep, "%s has run twice", position)
				assert.Equal(t, earlier, key, position)
			}
			keys[position] = key
		}}
		s.run(name)
		return s.out, s.err
	})
	if mode == "migrated" {
		require.NoError(t, a.Migrate(ctx))
	}

	for name, rounds := range lastSignals {
		for _, round := range rounds {
			require.NoError(t, approval.For(round).Send(ctx, flows, ids[name], "for "+name+round))
		}
	}
	for _, name := range []string{"early signal", "delivered signal", "undelivered signal"} {
		require.ErrorIs(t, approval.Send(ctx, flows, ids[name], "the first value must win"), job.ErrSignalConflict, name)
	}
	assert.ErrorIs(t, approval.For("1").Send(ctx, flows, ids["second round"], "late"), job.ErrSignalTooLate)
	require.NoError(t, flows.Resume(ctx, ids["dead"]))
	require.NoError(t, flows.Resume(ctx, ids["cancelled"]))

	stop := start(t, a.Run)
	for name, want := range wantResults {
		result, err := flow.Wait(ctx, flows, ids[name])
		if assert.NoError(t, err, name) {
			assert.Equal(t, want, result, name)
		}
	}
	stop()
	assert.Equal(t, wantKeys, keys, "the functions that have run, and their keys")
}

// The table of migration 24 links a parent to its children.
func TestReleasedWorkflows_DeleteWithTheirChildren(t *testing.T) {
	eachWorkflowsFixture(t, func(t *testing.T, f fixture) {
		ids, a := f.continuation(t, "id"), f.app()
		_, err := a.DeleteJobs(t.Context(), sqlq.JobFilter{RowID: ids["children"]})
		require.NoError(t, err)
		for _, name := range []string{"children", "finished child", "sleeping child", "awaiting child"} {
			_, err := a.EnqueueOnly("flows").Get(t.Context(), ids[name])
			assert.ErrorIs(t, err, sqlq.ErrNotFound, name)
		}
		_, err = a.EnqueueOnly("flows").Get(t.Context(), ids["only child"])
		assert.NoError(t, err, "the child of another job")
	})
}

func eachWorkflowsFixture(t *testing.T, test func(*testing.T, fixture)) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			test(t, loadNamed(t, kind, workflowsFixture, 24))
		})
	}
}

// continuation returns one kind of the facts that the release has listed, by name.
func (f fixture) continuation(t *testing.T, kind string) map[string]string {
	rows, err := f.db.Database().DB.Query(t.Context(), "SELECT name, value FROM continuation WHERE kind = '"+kind+"'")
	require.NoError(t, err)
	defer rows.Close()
	values := map[string]string{}
	for rows.Next() {
		var name, value string
		require.NoError(t, rows.Scan(&name, &value))
		values[name] = value
	}
	require.NoError(t, rows.Err())
	return values
}
