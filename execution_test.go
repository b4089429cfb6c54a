package settle

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/logs"
)

func TestHandle_WhileRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seen := new(recorder)
		wrapped := 0
		r := start(t, &Runtime{StartEmpty: true, Observer: seen, Middleware: []Middleware{func(next Handler) Handler {
			wrapped++
			return next
		}}})
		synctest.Wait()
		f := newFake("queue", Traits{})
		for round := 1; round <= 3; round++ { // the same source again
			sub := r.Handle(f, ackAll, Options{})
			require.NoError(t, sub.WaitOpen(t.Context()))
			f.session(round).incoming <- deliveries("a")
			synctest.Wait()
			require.Len(t, r.Status(), 1)
			assert.EqualValues(t, 1, r.Status()[0].Counts.Ack)
			require.NoError(t, sub.Remove(t.Context()))
			require.NoError(t, sub.Remove(t.Context()))
			assert.Empty(t, r.Status())
			assert.Len(t, seen.noticesOf(NoticeRemoved), round)
		}
		opens, stops, closes := f.counts()
		assert.Equal(t, []int{3, 3, 3, 3}, []int{opens, stops, closes, wrapped})
		assert.Empty(t, r.result, "Run outlives its last subscription")
		require.NoError(t, r.stop())
		assert.ErrorIs(t, r.Handle(f, ackAll, Options{}).WaitOpen(t.Context()), errStopped)
		assert.Empty(t, r.Status())
	})
}

func TestHandle_FailureWhileRunningStopsNothingElse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rt := &Runtime{FailFast: true}
		good := rt.Handle(newFake("good", Traits{}), ackAll, Options{})
		r := start(t, rt)
		require.NoError(t, good.WaitOpen(t.Context()))
		missing := newFake("missing", Traits{})
		missing.onOpen(func(int) error { return errGone })
		for _, bad := range []*Subscription{
			rt.Handle(missing, ackAll, Options{}), rt.Handle(nil, ackAll, Options{}), rt.Handle(newFake("q", Traits{}), ackAll, Options{Workers: -1}),
		} {
			assert.ErrorAs(t, bad.WaitOpen(t.Context()), new(*ConfigError))
			assert.Error(t, rt.Ready())
			assert.NoError(t, bad.Remove(t.Context()))
		}

		down := newFake("away", Traits{})
		down.onOpen(func(int) error { return errTest })
		sub := rt.Handle(down, ackAll, Options{})
		assert.NoError(t, rt.Ready(), "opening is tolerated")
		minute, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		assert.ErrorIs(t, sub.WaitOpen(minute), errTest)
		assert.ErrorIs(t, rt.Ready(), errTest)
		down.onOpen(nil)
		require.NoError(t, sub.WaitOpen(t.Context()))
		assert.Equal(t, StateOpen, good.Status().State)
		assert.NoError(t, r.stop())
	})
}

func TestSubscriptionRemove_DrainsWithItsOwnDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rt := &Runtime{}
		work := func(ctx context.Context, d *Delivery) Outcome {
			took, _ := time.ParseDuration(d.ID)
			<-time.After(took)
			return Ack()
		}
		busy := func(ids ...string) (*fakeSource, *Subscription) {
			f := newFake("queue", Traits{})
			sub := rt.Handle(f, work, Options{})
			require.NoError(t, sub.WaitOpen(t.Context()))
			f.session(1).incoming <- deliveries(ids...)
			synctest.Wait()
			return f, sub
		}
		early := rt.Handle(newFake("never opened", Traits{}), work, Options{})
		require.NoError(t, early.Remove(t.Context()))
		rt.StartEmpty = true
		r := start(t, rt)

		_, slow := busy("20s")
		second, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		assert.ErrorIs(t, slow.Remove(second), context.DeadlineExceeded)
		assert.Equal(t, &DrainError{Unfinished: 1}, slow.Remove(t.Context()))

		_, sub := busy("10s", "prefetched")
		require.NoError(t, sub.Remove(t.Context()))
		assert.Equal(t, Counts{Ack: 1, Release: 1}, sub.Status().Counts)

		_, last := busy("10s")
		assert.NoError(t, r.stop(), "earlier removals have not used up the deadline")
		assert.EqualValues(t, 1, last.Status().Counts.Ack)
	})
}

func TestHandleAndRemove_RaceWithShutdown(t *testing.T) {
	for range 100 {
		synctest.Test(t, func(t *testing.T) {
			r := start(t, &Runtime{StartEmpty: true})
			var calls sync.WaitGroup
			sources := make([]*fakeSource, 8)
			for i := range sources {
				sources[i] = newFake("queue", Traits{})
				calls.Go(func() {
					sub := r.Handle(sources[i], ackAll, Options{})
					if i%4 > 0 {
						_ = sub.WaitOpen(t.Context())
					}
					if i%2 == 0 {
						assert.NoError(t, sub.Remove(t.Context()))
					}
					if i == 5 {
						assert.NoError(t, r.Shutdown(t.Context()))
					}
				})
			}
			require.NoError(t, r.wait())
			for _, f := range sources {
				opens, _, closes := f.counts()
				assert.Equal(t, opens, closes)
			}
			calls.Wait()
		})
	}
}

func TestAdd_WhileRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logger := logs.For(t.Context(), slog.New(slog.DiscardHandler))
		r := start(t, &Runtime{StartEmpty: true, Logger: logger})
		synctest.Wait()
		f := newFake("queue", Traits{})
		stopped := false
		f.onOpen(func(n int) error { return map[int]error{1: errTest}[n] })
		sub := r.Handle(f, ackAll, Options{})
		works := serviceFunc(func(ctx context.Context, report func(error)) error {
			assert.Equal(t, StateOpen, sub.Status().State, "it starts after its queue")
			assert.Same(t, logger, logs.For(ctx, nil))
			report(nil)
			<-ctx.Done()
			stopped = true
			return nil
		})
		fails := serviceFunc(func(context.Context, func(error)) error { return errGone })
		r.Add(&works, &fails)
		assert.NoError(t, r.Ready())
		<-time.After(time.Second)
		assert.ErrorIs(t, r.Ready(), errGone)
		assert.ErrorIs(t, r.Remove(t.Context(), &fails), errGone)
		assert.NoError(t, r.Ready())
		assert.ErrorContains(t, r.Remove(t.Context(), works), "pass a pointer")
		assert.False(t, stopped)
		assert.NoError(t, r.Remove(t.Context(), &works))
		assert.True(t, stopped)
		assert.Empty(t, r.Services())
		assert.NoError(t, r.stop())
	})
}
