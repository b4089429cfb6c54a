package settlemem_test

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
)

var (
	singlePayout = job.Define[int]("single payout", job.MaxAttempts(1))
	anyPayout    = job.Define[int]("any payout")
)

// runUntilIdle runs rt in a bubble, and returns when it has nothing left to do.
func runUntilIdle(t *testing.T, rt *settle.Runtime) (stop func()) {
	rt.Logger = slog.New(slog.DiscardHandler)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = rt.Run(ctx) }) // it reports the handlers that it cancels
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	idle()
	return stop
}

// idle advances the fake clock past every backoff and check of the runtime.
func idle() {
	time.Sleep(20 * time.Second)
	synctest.Wait()
}

// onEachLimit enqueues a job for each way to allow one attempt. Its handler counts starts and calls work.
func onEachLimit(t *testing.T, work func(context.Context) error, test func(*testing.T, *settlemem.Broker, *atomic.Int32, func() *settle.Runtime)) {
	for name, c := range map[string]struct {
		jobType *job.Type[int]
		options []job.Option
		limit   int
	}{
		"type":  {singlePayout, nil, 5},
		"job":   {anyPayout, []job.Option{job.AttemptLimit(1)}, 5},
		"queue": {anyPayout, nil, 1},
		"plain": {nil, nil, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				broker := new(settlemem.Broker)
				var starts atomic.Int32
				counted := func(ctx context.Context, _ *settle.Delivery) error {
					starts.Add(1)
					return work(ctx)
				}
				handler := settle.FromError(counted, settle.Backoff{})
				if c.jobType == nil {
					require.NoError(t, broker.Queue("payouts").Publish(t.Context(), settle.Message{ID: "1"}))
				} else {
					router := job.NewRouter()
					c.jobType.Work(router, func(ctx context.Context, _ int, d *settle.Delivery) error { return counted(ctx, d) })
					handler = router.Handler()
					_, err := c.jobType.Enqueue(t.Context(), broker.Queue("payouts"), 1, c.options...)
					require.NoError(t, err)
				}
				test(t, broker, &starts, func() *settle.Runtime {
					rt := new(settle.Runtime)
					rt.Handle(broker.Queue("payouts"), handler, settle.Options{Workers: 2, MaxAttempts: c.limit, MaxCrashes: 3, DeadLetter: "dead"})
					return rt
				})
			})
		})
	}
}

func awaitCancellation(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

// ignoreCancellation outlasts the grace period of a drain, and the reopening of a session.
func ignoreCancellation(ctx context.Context) error {
	<-ctx.Done()
	time.Sleep(10 * time.Second)
	return nil
}

func assertInterrupted(t *testing.T, broker *settlemem.Broker, starts *atomic.Int32) {
	t.Helper()
	assert.EqualValues(t, 1, starts.Load())
	dead := broker.Queue("dead").Messages()
	if assert.Len(t, dead, 1) {
		assert.Contains(t, dead[0].Headers.Get(settle.HeaderDeadCause), settle.ErrInterrupted.Error())
	}
}

func TestOneStart_DeadLettersAJobThatThisProcessCancels(t *testing.T) {
	for name, work := range map[string]func(context.Context) error{"returns": awaitCancellation, "continues": ignoreCancellation} {
		t.Run("deploy/"+name, func(t *testing.T) {
			onEachLimit(t, work, func(t *testing.T, broker *settlemem.Broker, starts *atomic.Int32, worker func() *settle.Runtime) {
				runUntilIdle(t, worker())()
				runUntilIdle(t, worker())()
				idle()
				assertInterrupted(t, broker, starts)
			})
		})
		t.Run("lost session/"+name, func(t *testing.T) {
			onEachLimit(t, work, func(t *testing.T, broker *settlemem.Broker, starts *atomic.Int32, worker func() *settle.Runtime) {
				stop := runUntilIdle(t, worker())
				broker.Sever()
				idle()
				stop()
				idle()
				assertInterrupted(t, broker, starts)
			})
		})
	}
}

func TestOneStart_RunsAJobThatWasOnlyPrefetched(t *testing.T) {
	work := func(context.Context) error { return nil }
	onEachLimit(t, work, func(t *testing.T, broker *settlemem.Broker, starts *atomic.Int32, worker func() *settle.Runtime) {
		crashed, err := broker.Queue("payouts").Open(t.Context(), settle.Registration{Workers: 1, Prefetch: 1, MaxCrashes: 3, DeadLetter: "dead"})
		require.NoError(t, err)
		_, err = crashed.Receive(t.Context(), make([]*settle.Delivery, 1))
		require.NoError(t, err)
		require.NoError(t, crashed.Close(t.Context()))
		runUntilIdle(t, worker())
		assert.EqualValues(t, 1, starts.Load())
		assert.Zero(t, broker.Queue("dead").Len())
	})
}

func TestOneStart_RunsARedrivenJobAfterALostSession(t *testing.T) {
	onEachLimit(t, awaitCancellation, func(t *testing.T, broker *settlemem.Broker, starts *atomic.Int32, worker func() *settle.Runtime) {
		runUntilIdle(t, worker())
		broker.Sever()
		idle()
		require.EqualValues(t, 1, starts.Load())
		require.NoError(t, broker.Queue("payouts").Publish(t.Context(), broker.Queue("dead").Messages()...))
		idle()
		assert.EqualValues(t, 2, starts.Load())
	})
}

func TestOneStart_LostSessionSparesAnotherTypeWithTheSameID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broker := new(settlemem.Broker)
		queue := broker.Queue("orders")
		require.NoError(t, queue.Publish(t.Context(), settle.Message{ID: "order-7", Type: "payout"}, settle.Message{ID: "order-7", Type: "receipt"}))
		var payouts, receipts atomic.Int32
		rt := new(settle.Runtime)
		rt.Handle(queue, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			if d.Type == "receipt" {
				receipts.Add(1)
				return settle.Ack()
			}
			payouts.Add(1)
			return settle.Retry(awaitCancellation(ctx))
		}, settle.Options{Workers: 1, Prefetch: 2, MaxAttempts: 1, MaxCrashes: 3, DeadLetter: "dead"})
		runUntilIdle(t, rt)
		broker.Sever()
		idle()
		assertInterrupted(t, broker, &payouts)
		assert.EqualValues(t, 1, receipts.Load())
	})
}
