package settlemem_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

func TestLongDelay_WaitsInStepsAcrossRestarts(t *testing.T) {
	type call struct {
		at               time.Duration
		attempt, snoozes int
	}
	for name, place := range map[string]settle.DelayPlace{"in the process": settle.DelayInProcess, "by the source": settle.DelayBySource} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				q := (&settlemem.Broker{Delay: place, LongestDelay: 10 * time.Minute}).Queue("orders")
				require.NoError(t, q.Publish(t.Context(), settle.Message{ID: "a"}))
				outcomes := []settle.Outcome{settle.RetryAfter(time.Hour, errors.New("quota")), settle.Snooze(2 * time.Hour), settle.Ack()}
				began := time.Now()
				var calls []call
				handler := func(_ context.Context, d *settle.Delivery) settle.Outcome {
					calls = append(calls, call{time.Since(began), d.Attempt, d.Snoozes})
					return outcomes[len(calls)-1]
				}
				for range 10 {
					rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
					rt.Handle(q, handler, settle.Options{MaxAttempts: 2, DeadLetter: "dead"})
					ctx, cancel := context.WithTimeout(t.Context(), 29*time.Minute)
					require.NoError(t, rt.Run(ctx))
					cancel()
				}
				assert.Equal(t, []call{{0, 1, 0}, {time.Hour, 2, 0}, {3 * time.Hour, 2, 1}}, calls)
				assert.Zero(t, q.Len())
			})
		})
	}
}
