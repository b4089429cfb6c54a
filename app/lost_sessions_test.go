package app_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/settlemem"
)

func TestLostSessions_DeadLetterNoHealthyJob(t *testing.T) {
	for _, processes := range []int{1, 2, 10} {
		synctest.Test(t, func(t *testing.T) {
			var broker settlemem.Broker
			orders := broker.Queue("orders")
			for range processes {
				a := app.NewWithoutDB(app.Config{Logger: slog.New(slog.DiscardHandler)})
				a.Consume(orders, 4, longJob)
				defer start(t, a.Run)()
			}
			require.NoError(t, orders.Publish(t.Context(), make([]settle.Message, 4)...))
			for range 29 {
				<-time.After(10 * time.Second)
				broker.Sever()
			}
			require.NoError(t, orders.WaitEmpty(t.Context()))
			assert.Empty(t, broker.Queue("orders.dead").Messages())
		})
	}
}

func longJob(ctx context.Context, _ *settle.Delivery) settle.Outcome {
	if !ctxtime.Sleep(ctx, 20*time.Second) {
		return settle.Retry(context.Cause(ctx))
	}
	return settle.Ack()
}

func TestLostSessions_DeadLetterOnlyTheirCause(t *testing.T) {
	for _, batchSize := range []int{0, 3} {
		synctest.Test(t, func(t *testing.T) {
			var broker settlemem.Broker
			var losses atomic.Int32
			handle := func(ctx context.Context, batch []*settle.Delivery) (outcomes []settle.Outcome) {
				for _, d := range batch {
					if d.ID == "breaks" && ctxtime.Sleep(ctx, time.Second) {
						losses.Add(1)
						broker.Sever()
					}
					outcomes = append(outcomes, longJob(ctx, d))
				}
				return outcomes
			}
			orders := broker.Queue("orders")
			require.NoError(t, orders.Publish(t.Context(), settle.Message{ID: "a"}, settle.Message{ID: "breaks"}, settle.Message{ID: "b"}))
			a := app.NewWithoutDB(app.Config{Logger: slog.New(slog.DiscardHandler)})
			if batchSize > 0 {
				a.Runtime.HandleBatch(orders, handle, settle.Options{BatchSize: batchSize, MaxCrashes: 3, DeadLetter: "orders.dead"})
			} else {
				a.Consume(orders, 4, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
					return handle(ctx, []*settle.Delivery{d})[0]
				})
			}
			defer start(t, a.Run)()

			require.NoError(t, orders.WaitEmpty(t.Context()))
			letters := broker.Queue("orders.dead").Messages()
			require.Len(t, letters, 1)
			assert.Equal(t, "breaks", letters[0].ID)
			assert.Contains(t, letters[0].Headers.Get(settle.HeaderDeadCause), "the session or lease was lost")
			assert.EqualValues(t, 30, losses.Load())
		})
	}
}
