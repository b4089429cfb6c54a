package settleotel_test

import (
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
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

// The SDK cannot delete the series of a histogram, so the manual must say which ones stay.
func TestMetrics_OfARemovedQueueAreAsDocumented(t *testing.T) {
	page, err := os.ReadFile("../docs/telemetry.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "### Removed queues\n")
	section, _, _ = strings.Cut(section, "\n#")
	synctest.Test(t, func(t *testing.T) {
		m := newMeasured(t)
		queue := (&settlemem.Broker{Middleware: m.Publishing()}).Queue("orders")
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), StartEmpty: true}
		m.Observe(rt)
		sub := rt.Handle(queue, ack, settle.Options{})
		go func() { assert.NoError(t, rt.Run(t.Context())) }()
		_, err := job.Define[int]("removal.test").Enqueue(t.Context(), queue, 1)
		require.NoError(t, err)
		synctest.Wait()
		before := m.points(t)
		require.NoError(t, sub.Remove(t.Context()))
		after := m.points(t)
		require.NotEmpty(t, after)
		for series := range before {
			name, _, _ := strings.Cut(series, " ")
			_, stays := after[series]
			assert.Equal(t, stays, strings.Contains(section, "`"+name+"`"), series)
		}
		require.NoError(t, rt.Shutdown(t.Context()))
	})
}
