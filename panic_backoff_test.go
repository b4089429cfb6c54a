package settle_test

import (
	"context"
	"log/slog"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

func TestPanic_WaitsForTheDefaultBackoff(t *testing.T) {
	options := settle.Options{MaxAttempts: 20, DeadLetter: "dead"}
	single := func(fault func()) func(*settle.Runtime, settle.Source) {
		return func(rt *settle.Runtime, q settle.Source) {
			rt.Handle(q, func(context.Context, *settle.Delivery) (o settle.Outcome) { fault(); return o }, options)
		}
	}
	batch := func(fault func()) func(*settle.Runtime, settle.Source) {
		return func(rt *settle.Runtime, q settle.Source) {
			rt.HandleBatch(q, func(context.Context, []*settle.Delivery) []settle.Outcome { fault(); return nil }, options)
		}
	}
	bug := func() { panic("bug") }
	for name, register := range map[string]func(*settle.Runtime, settle.Source){
		"panic": single(bug), "Goexit": single(runtime.Goexit), "zero outcome": single(func() {}),
		"batch panic": batch(bug), "batch without outcomes": batch(func() {}),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				broker := &settlemem.Broker{Delay: settle.DelayBySource}
				began := time.Now()
				q := broker.Queue("jobs")
				rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
				require.NoError(t, q.Publish(t.Context(), settle.Message{}))
				register(rt, q)
				ctx, cancel := context.WithCancel(t.Context())
				done := make(chan error)
				go func() { done <- rt.Run(ctx) }()
				require.NoError(t, q.WaitEmpty(ctx))
				cancel()
				require.NoError(t, <-done)
				assert.Len(t, broker.Queue("dead").Messages(), 1)
				assert.Greater(t, time.Since(began), time.Minute, "ten of the delays are random up to 5 min")
			})
		})
	}
}
