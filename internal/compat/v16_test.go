package compat

import (
	"context"
	"fmt"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

const century = 100 * 365 * 24 * time.Hour

var task = job.Define[string]("task")

// tasks returns a queue of the fixture's sqlq.Jobs table.
func (f fixture) tasks(group string) *engine.Queue {
	return engine.NewQueue(f.db.Database(), sqlq.Jobs("tasks", group))
}

func (f fixture) testRecords(t *testing.T) {
	q := f.tasks("records")
	require.NoError(t, q.CreateTable(t.Context()))
	finals := []sqlq.FinalState{sqlq.FinalExpired, sqlq.FinalSucceeded, sqlq.FinalDropped, sqlq.FinalDead, sqlq.FinalCancelled}
	for i, final := range finals {
		info, err := q.Get(t.Context(), fmt.Sprint(i+1))
		require.NoError(t, err)
		assert.Equal(t, final, info.Final)
	}

	succeeded, err := q.Get(t.Context(), "2")
	require.NoError(t, err)
	assert.Equal(t, sqlq.Progress{Done: 3, Total: 10, Message: "müller"}, succeeded.Progress)
	require.Len(t, succeeded.History, 2)
	for i, outcome := range []string{"retried", "succeeded"} {
		attempt := succeeded.History[i]
		assert.Equal(t, i+1, attempt.Number)
		assert.Equal(t, outcome, attempt.Outcome)
		assert.NotEmpty(t, attempt.Worker)
		assert.WithinDuration(t, succeeded.Published, attempt.Start, 3*time.Minute)
	}
	assert.Contains(t, succeeded.History[0].Error, "out of range")
	assert.Contains(t, succeeded.History[0].Stack, "writeRecords")
	result, err := job.Result[map[string]int](t.Context(), q, "2")
	require.NoError(t, err)
	assert.Equal(t, map[string]int{"total": 42}, result)
}

// The release left a job in the second iteration of a loop. It resumes there, with the same keys.
func (f fixture) testSteps(t *testing.T) {
	stored, _, err := f.tasks("keys").List(t.Context(), sqlq.ListQuery{})
	require.NoError(t, err)
	releasedKeys := map[string]string{}
	for _, info := range stored {
		releasedKeys[info.Message.Key] = string(info.Message.Body)
	}
	require.Len(t, releasedKeys, 2)

	keys := map[string]string{} // by the name of each step that runs
	step := func(ctx context.Context, name string) (any, error) {
		return job.Step(ctx, name, func(ctx context.Context) (any, error) {
			keys[name] = job.IdempotencyKey(ctx)
			return nil, nil
		})
	}
	page := func(ctx context.Context, n int) (int, bool, error) {
		keys["pages"] = job.IdempotencyKey(ctx)
		loaded, err := step(ctx, fmt.Sprint("load ", n))
		if err != nil {
			return n, true, err
		}
		assert.EqualValues(t, 10, loaded)
		_, err = step(ctx, fmt.Sprint("charge ", n))
		return n + 1, false, err
	}
	var finished log
	router := job.NewRouter()
	task.Work(router, func(ctx context.Context, name string, _ *settle.Delivery) error {
		reserved, err := step(ctx, "reserve")
		if err != nil {
			return err
		}
		assert.Equal(t, "müller", reserved)
		if err := job.Sleep(ctx, "wait", time.Hour); err != nil {
			return err
		}
		cursor, err := job.Loop(ctx, "pages", 0, page)
		finished.add([]byte(name), cursor)
		return err
	})
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(f.tasks("steps"), router.Handler(), settle.Options{Workers: 1})
	})
	finished.await(t, 1)
	require.NoError(t, stop())
	assert.Equal(t, map[string][]int{"interrupted": {2}}, finished.values)
	assert.Equal(t, releasedKeys, keys)

	asleep, err := f.tasks("steps").Get(t.Context(), "6")
	require.NoError(t, err)
	assert.Equal(t, sqlq.StateDelayed, asleep.State)
}

// Each batch of the release finishes with its counts, and enqueues its stored completion job once.
func (f fixture) testBatches(t *testing.T) {
	batches := batch.New(f.tasks("members"), batch.Options{Keep: century, Every: 20 * time.Millisecond, Logger: sqltest.Quiet})
	require.NoError(t, batches.CreateTable(t.Context()))
	open, _, err := batches.List(t.Context(), batch.Query{State: batch.Open})
	require.NoError(t, err)
	require.Len(t, open, 1)
	_, err = task.Enqueue(t.Context(), batches.Batch(open[0].ID), "succeeds", job.To("pending"))
	require.NoError(t, err)
	require.NoError(t, batches.Batch(open[0].ID).Close(t.Context()))

	var mu sync.Mutex
	var completions []batch.Status
	router := job.NewRouter()
	task.Work(router, func(_ context.Context, name string, d *settle.Delivery) error {
		if status, ok := batch.Finished(d); ok {
			assert.Equal(t, name, status.Name)
			mu.Lock()
			defer mu.Unlock()
			completions = append(completions, batch.Status{Name: name, State: status.State, Counts: status.Counts})
		}
		return nil
	})
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Add(batches)
		rt.Handle(f.tasks("pending"), router.Handler(), settle.Options{Workers: 1})
		rt.Handle(f.tasks("completions"), router.Handler(), settle.Options{Workers: 1})
	})
	bothSucceeded := batch.Counts{Total: 2, Succeeded: 2}
	want := []batch.Status{
		{Name: "failed", State: batch.Failed, Counts: batch.Counts{Total: 2, Succeeded: 1, Dead: 1}},
		{Name: "open", State: batch.Succeeded, Counts: bothSucceeded},
		{Name: "parent", State: batch.Succeeded, Counts: bothSucceeded},
		{Name: "child", State: batch.Succeeded, Counts: bothSucceeded},
	}
	assert.Eventually(t, func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(completions) >= len(want)
	}, sqltest.Deadline, 10*time.Millisecond)
	require.NoError(t, stop())
	assert.ElementsMatch(t, want, completions)
}

func (f fixture) testReports(t *testing.T) {
	ctl := control.New(f.db, control.Options{Table: "reports", Logger: sqltest.Quiet})
	require.NoError(t, ctl.CreateTable(t.Context()))
	fleet, err := ctl.Fleet(t.Context(), control.FleetOptions{})
	require.NoError(t, err)
	require.Len(t, fleet.Workers, 1)
	worker := fleet.Workers[0]
	assert.Equal(t, control.WorkerStopped, worker.State)
	assert.Equal(t, "v1.2.3", worker.Version)
	require.Len(t, worker.Queues, 1)
	assert.Equal(t, "tasks/reported", worker.Queues[0].Name)
	assert.Equal(t, []string{"task"}, worker.Queues[0].Types)

	// The history covers one week, so move the release's row to the current hour.
	released := regexp.MustCompile(`(?m)^INSERT INTO reports .*'week-\d+'.*("number":\d+)`).FindStringSubmatch(f.dump)
	require.NotNil(t, released)
	hour := fleet.Now.Unix() / 3600
	const move = `UPDATE reports SET id = 'week-%d', state = REPLACE(state, '%s', '"number":%d') WHERE id LIKE 'week-%%'`
	sqltest.Exec(t, f.db.Database(), fmt.Sprintf(move, hour%168, released[1], hour))
	history, err := ctl.History(t.Context(), control.Week, "tasks/reported")
	require.NoError(t, err)
	require.Len(t, history[0].Types, 1)
	counts := history[0].Types[0]
	assert.Equal(t, "task", counts.Type)
	assert.Equal(t, control.Counts{Completed: 2, DeadLettered: 1, Calls: 3, Time: counts.Time}, counts.Counts)
	assert.Positive(t, history[0].P95)
}
