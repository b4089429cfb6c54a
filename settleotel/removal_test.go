package settleotel_test

import (
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

func TestMetrics_FollowAddedAndRemovedQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMeasured(t)
		queue := new(settlemem.Broker).Queue("orders")
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), StartEmpty: true}
		m.Observe(rt)
		go func() { assert.NoError(t, rt.Run(t.Context())) }()
		synctest.Wait()
		handleOne := func() *settle.Subscription {
			sub := rt.Handle(queue, ack, settle.Options{})
			require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
			synctest.Wait()
			return sub
		}
		const acks = "settle.handled.messages orders ack"
		require.NoError(t, handleOne().Remove(t.Context())) // between two collections
		assert.NotContains(t, m.points(t), acks)
		sub := handleOne()
		assert.EqualValues(t, 2, m.points(t)[acks])
		require.NoError(t, sub.Remove(t.Context()))
		handleOne()
		assert.EqualValues(t, 3, m.points(t)[acks])
		require.NoError(t, rt.Shutdown(t.Context()))
	})
}
