package compat

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// Stored unique keys still deduplicate, and stored jobs reach their types with their snooze count.
func (f fixture) testTypedJobs(t *testing.T) {
	ctx := t.Context()
	q := f.queue("typed")
	index := job.Define[string]("index")
	indexOrder := job.Define[string]("index:order")
	for i, key := range []job.Option{job.Unique("user:1"), job.UniqueFor("2", time.Hour), job.UniqueWhileWaiting("3")} {
		_, err := index.Enqueue(ctx, q, "duplicate", key, job.ReportDuplicate())
		assert.ErrorIs(t, err, settle.ErrDuplicate, "key %d", i)
	}
	_, err := indexOrder.Enqueue(ctx, q, "duplicate", job.Unique("5"), job.ReportDuplicate())
	assert.ErrorIs(t, err, settle.ErrDuplicate)
	_, err = index.Enqueue(ctx, q, "debounced", job.Debounce("4", time.Millisecond))
	require.NoError(t, err)

	var snoozes log
	router := job.NewRouter()
	for _, jobType := range []*job.Type[string]{index, indexOrder} {
		jobType.Work(router, func(_ context.Context, args string, d *settle.Delivery) error {
			assert.Equal(t, 1, d.Attempt, args)
			snoozes.add([]byte(jobType.Name()+" "+args), d.Snoozes)
			return nil
		})
	}
	stop := sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(q, router.Handler(), settle.Options{Workers: 1}) })
	want := map[string][]int{
		"index snoozed": {2}, "index unique": {0}, "index window": {0}, "index waiting": {0}, "index debounced": {0},
		"index:order colon": {0},
	}
	snoozes.await(t, len(want))
	require.NoError(t, stop())
	assert.Equal(t, want, snoozes.values)
	assert.Empty(t, f.remaining(t, "typed"), "the debounced job replaces the stored one")
}

func (f fixture) testControl(t *testing.T) {
	ctl := control.New(f.db, control.Options{Logger: sqltest.Quiet})
	require.NoError(t, ctl.CreateTable(t.Context()))
	t.Run("state", func(t *testing.T) { testControlState(t, ctl) })
	t.Run("pause and permits", func(t *testing.T) { f.testPauseAndPermits(t, ctl) })
	t.Run("token bucket", func(t *testing.T) { testTokenBucket(t, ctl) })
}

func testControlState(t *testing.T, ctl *control.Control) {
	all, err := ctl.Queues(t.Context())
	require.NoError(t, err)
	queues := map[string]control.Queue{}
	for _, q := range all {
		queues[q.Name] = q
	}
	assert.True(t, queues["jobs/paused"].Paused)
	assert.Zero(t, queues["jobs/paused"].PausedUntil)
	assert.True(t, queues["paused-until"].Paused)
	assert.Equal(t, time.Date(2126, 1, 1, 0, 0, 0, 0, time.UTC), queues["paused-until"].PausedUntil.UTC())
	assert.Contains(t, queues, "pause-ended")
	assert.False(t, queues["pause-ended"].Paused)

	byTenant := control.ByHeader("tenant")
	limited := queues["jobs/limited"]
	assert.True(t, limited.Known)
	assert.Equal(t, []control.Limit{
		{Concurrency: 20},
		{By: byTenant, Concurrency: 2, Rate: 2.5, Burst: 7},
		{By: byTenant, Key: tenant, Concurrency: 5},
		{By: control.ByKey, Concurrency: 1},
		{By: control.ByKey, Key: "exempt"},
		{By: control.ByType, Key: "index", Rate: 100},
	}, limited.Limits)
	assert.Equal(t, []control.Usage{
		{Running: 1},
		{By: byTenant, Key: tenant, Running: 1},
		{By: control.ByKey, Key: "key-held", Running: 1, AtLimit: true},
	}, limited.Usage)
}

// The release's pause applies, and a process of the release still holds the permit of "key-held".
func (f fixture) testPauseAndPermits(t *testing.T, ctl *control.Control) {
	ctx := t.Context()
	paused := f.queue("paused")
	limited := f.queue("limited")
	require.NoError(t, paused.Publish(ctx, settle.Message{Body: []byte("paused")}))
	require.NoError(t, limited.Publish(ctx, settle.Message{Key: "key-held", Body: []byte("blocked")}))
	require.NoError(t, limited.Publish(ctx, settle.Message{Key: "other", Body: []byte("free")}))

	var lifted atomic.Bool
	var handled log
	handler := func(_ context.Context, d *settle.Delivery) settle.Outcome {
		assert.True(t, lifted.Load() || d.Key == "other", "%s ran too early", d.Body)
		handled.add(d.Body, d.Attempt)
		return settle.Ack()
	}
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Control = ctl
		rt.Handle(paused, handler, settle.Options{Workers: 1})
		rt.Handle(limited, handler, settle.Options{Workers: 4})
	})
	handled.await(t, 1)
	lifted.Store(true)
	require.NoError(t, ctl.Resume(ctx, "jobs/paused"))
	require.NoError(t, ctl.SetLimit(ctx, "jobs/limited", control.Limit{By: control.ByKey, Concurrency: 2}))
	assert.Eventually(t, func() bool {
		return len(f.remaining(t, "paused")) == 0 && !slices.Contains(f.remaining(t, "limited"), "blocked")
	}, sqltest.Deadline, 10*time.Millisecond)
	require.NoError(t, stop())
}

// The release took all tokens of a large bucket that regains three a year.
func testTokenBucket(t *testing.T, ctl *control.Control) {
	q := new(settlemem.Broker).Queue("drained")
	require.NoError(t, q.Publish(t.Context(), make([]settle.Message, 300)...))
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Control = ctl
		rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Workers: 1})
	})
	assert.Eventually(t, func() bool {
		state, err := ctl.Queue(t.Context(), "drained")
		return err == nil && len(state.Usage) == 1 && state.Usage[0].AtLimit
	}, sqltest.Deadline, 10*time.Millisecond)
	require.NoError(t, stop())
	assert.NotZero(t, q.Len())
}

// remaining returns the bodies of the messages in a queue.
func (f fixture) remaining(t *testing.T, group string) (bodies []string) {
	page, _, err := f.queue(group).List(t.Context(), sqlq.ListQuery{})
	assert.NoError(t, err)
	for _, info := range page {
		bodies = append(bodies, string(info.Message.Body))
	}
	return bodies
}
