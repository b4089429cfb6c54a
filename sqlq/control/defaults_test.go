package control

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestSetDefaultLimit_KeepsAnOperatorsChange(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		deploy := func(n int) []Limit {
			require.NoError(t, f.ctl.SetDefaultLimit(t.Context(), "jobs", Limit{Concurrency: n}))
			q, err := f.ctl.Queue(t.Context(), "jobs")
			require.NoError(t, err)
			return q.Limits
		}
		assert.Equal(t, []Limit{{Concurrency: 5}}, deploy(5))
		assert.Equal(t, []Limit{{Concurrency: 6}}, deploy(6), "a new default")
		f.limit(Limit{Concurrency: 1})
		assert.Equal(t, []Limit{{Concurrency: 1}}, deploy(6))
		assert.Equal(t, []Limit{{Concurrency: 1}}, deploy(7))
		require.NoError(t, f.ctl.RemoveLimit(t.Context(), "jobs", ByQueue, ""))
		assert.Empty(t, deploy(7))
		f.limit(Limit{Concurrency: 7})
		assert.Equal(t, []Limit{{Concurrency: 8}}, deploy(8), "the operator has returned to the default")
		assert.ErrorContains(t, f.ctl.SetDefaultLimit(t.Context(), "jobs", Limit{}), "neither Concurrency nor Rate")
	})
}

func TestControl_FollowsAddedAndRemovedQueues(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	ctl := New(f.db, Options{Logger: silent})
	r := f.run(ctl, func(rt *settle.Runtime) *settle.Subscription {
		return rt.Handle(f.broker.Queue("other"), ack, options(1))
	})
	f.limit(Limit{Concurrency: 1})
	for range 2 {
		require.NoError(t, f.ctl.Pause(t.Context(), "jobs"))
		f.publish(3, settle.Message{})
		sub := r.rt.Handle(f.queue, ack, options(2))
		f.await("the shared pause", func() bool { return sub.Status().State == settle.StatePaused })
		assert.Equal(t, 3, f.queue.Len())
		require.NoError(t, ctl.Resume(t.Context(), "jobs"))
		f.finished()
		require.NoError(t, sub.Remove(t.Context()))
		ctl.poller.mu.Lock()
		assert.Len(t, ctl.poller.gates, 1)
		ctl.poller.mu.Unlock()
	}
}
