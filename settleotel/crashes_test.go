package settleotel_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

func TestMetrics_CountSuspectsAndCrashedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broker settlemem.Broker
		queue := broker.Queue("orders")
		require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
		m := newMeasured(t)
		run := func() { // one process, until it crashes or the queue is empty
			ctx, end := context.WithCancel(t.Context())
			defer end()
			rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
			rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome {
				end()
				broker.Sever()
				return settle.Ack()
			}, settle.Options{MaxAttempts: 1, MaxCrashes: 2, DeadLetter: "dead"})
			m.Observe(rt)
			go func() {
				_ = queue.WaitEmpty(ctx)
				end()
			}()
			require.NoError(t, rt.Run(ctx))
		}
		for queue.Len() > 0 {
			run()
		}
		assert.Subset(t, m.points(t), map[string]float64{"settle.suspect.messages orders": 3, "settle.crashed.messages orders": 1})
	})
}
