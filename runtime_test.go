package settle

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"os"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/util/logs"
)

func TestRun_RejectsInvalidRegistrations(t *testing.T) {
	source := newFake("queue", Traits{})
	batch := func(context.Context, []*Delivery) []Outcome { return nil }
	for _, c := range []struct {
		name    string
		set     func(rt *Runtime)
		setting string
	}{
		{"nothing registered", func(*Runtime) {}, "Handle"},
		{"no source", func(rt *Runtime) { rt.Handle(nil, ackAll, Options{}) }, "Source"},
		{"a nil pointer for a source", func(rt *Runtime) { rt.Handle((*fakeSource)(nil), ackAll, Options{}) }, "Source"},
		{"no handler", func(rt *Runtime) { rt.Handle(source, nil, Options{}) }, "Handler"},
		{"no batch handler", func(rt *Runtime) { rt.HandleBatch(source, nil, Options{}) }, "Handler"},
		{"no function in JSON", func(rt *Runtime) { rt.Handle(source, JSON[int](nil), Options{}) }, "Handler"},
		{"no function in FromError", func(rt *Runtime) { rt.Handle(source, FromError(nil, Backoff{}), Options{}) }, "Handler"},
		{"workers", func(rt *Runtime) { rt.Handle(source, ackAll, Options{Workers: -1}) }, "Workers"},
		{"prefetch", func(rt *Runtime) { rt.Handle(source, ackAll, Options{Prefetch: -1}) }, "Prefetch"},
		{"cap", func(rt *Runtime) { rt.Handle(source, ackAll, Options{MaxAttempts: -1}) }, "MaxAttempts"},
		{"timeout", func(rt *Runtime) { rt.Handle(source, ackAll, Options{Timeout: -1}) }, "Timeout"},
		{"batch size", func(rt *Runtime) { rt.HandleBatch(source, batch, Options{BatchSize: -1}) }, "BatchSize"},
		{"batch wait", func(rt *Runtime) { rt.HandleBatch(source, batch, Options{BatchWait: -1}) }, "BatchWait"},
		{"batch size without a batch", func(rt *Runtime) { rt.Handle(source, ackAll, Options{BatchSize: 2}) }, "BatchSize"},
		{"batch wait without a batch", func(rt *Runtime) { rt.Handle(source, ackAll, Options{BatchWait: 2}) }, "BatchWait"},
		{"a batch that never fills", func(rt *Runtime) { rt.HandleBatch(source, batch, Options{Prefetch: 4, BatchSize: 5}) }, "Prefetch"},
		{"a rate that never fills a batch", func(rt *Runtime) {
			rt.HandleBatch(source, batch, Options{Rate: Rate{PerSecond: 10, Burst: 4}, BatchSize: 5})
		}, "Rate"},
		{"middleware on a batch", func(rt *Runtime) {
			rt.HandleBatch(source, batch, Options{Middleware: []Middleware{func(h Handler) Handler { return h }}})
		}, "Middleware"},
		{"nil middleware", func(rt *Runtime) { rt.Handle(source, ackAll, Options{Middleware: []Middleware{nil}}) }, "Middleware"},
		{"middleware that returns nil", func(rt *Runtime) {
			rt.Handle(source, ackAll, Options{Middleware: []Middleware{func(Handler) Handler { return nil }}})
		}, "Middleware"},
		{"more workers than a process can have", func(rt *Runtime) { rt.Handle(source, ackAll, Options{Workers: maxInFlight + 1}) }, "Workers"},
		{"more prefetch than a process can hold", func(rt *Runtime) { rt.Handle(source, ackAll, Options{Prefetch: math.MaxInt}) }, "Prefetch"},
		{"a batch larger than a process can hold", func(rt *Runtime) { rt.HandleBatch(source, batch, Options{BatchSize: math.MaxInt}) }, "BatchSize"},
		{"drain timeout", func(rt *Runtime) { rt.DrainTimeout = -1; rt.Handle(source, ackAll, Options{}) }, "DrainTimeout"},
		{"start timeout", func(rt *Runtime) { rt.StartTimeout = -1; rt.Handle(source, ackAll, Options{}) }, "StartTimeout"},
	} {
		t.Run(c.name, func(t *testing.T) {
			rt := Runtime{Logger: discard}
			c.set(&rt)
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel() // the timeout ends a Run that wrongly accepts the registration
			err := rt.Run(ctx)
			var config *ConfigError
			require.ErrorAs(t, err, &config)
			assert.Equal(t, c.setting, config.Setting)
			assert.NotEmpty(t, config.Fix)
			opens, _, _ := source.counts()
			assert.Zero(t, opens, "no source is opened")
		})
	}
}

func TestRun_ReturnsAllConfigErrors(t *testing.T) {
	var rt Runtime
	rt.Handle(newFake("a", Traits{}), nil, Options{Workers: -1})
	rt.Handle(newFake("b", Traits{}), nil, Options{})
	err := rt.Run(t.Context())
	assert.ErrorContains(t, err, "a: Handler")
	assert.ErrorContains(t, err, "a: Workers")
	assert.ErrorContains(t, err, "b: Handler")
}

func TestStartIsAllOrNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		good := newFake("good", Traits{})
		refused := newFake("refused", Traits{})
		refused.open = func(int) error { return &ConfigError{Source: "refused", Setting: "X", Reason: "no"} }
		down := newFake("down", Traits{})
		down.open = func(int) error { return errTest }
		rt := &Runtime{}
		for _, s := range []*fakeSource{good, refused, down} {
			rt.Handle(s, ackAll, Options{})
		}
		begin := time.Now()
		err := start(t, rt).wait()
		var config *ConfigError
		require.ErrorAs(t, err, &config)
		assert.ErrorIs(t, err, errTest, "the source that is down is named too")
		assert.Less(t, time.Since(begin), time.Second, "a ConfigError ends the start immediately")
		opens, _, closes := good.counts()
		assert.Equal(t, opens, closes, "opened sessions are closed")
		opens, _, _ = refused.counts()
		assert.Equal(t, 1, opens, "a ConfigError is not retried")
	})
}

func TestStartTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := newFake("down", Traits{})
		down.open = func(int) error { return fmt.Errorf("down: %w", errTest) }
		rt := &Runtime{StartTimeout: 10 * time.Second}
		rt.Handle(down, ackAll, Options{})
		begin := time.Now()
		err := start(t, rt).wait()
		assert.ErrorIs(t, err, errTest)
		assert.ErrorContains(t, err, "down")
		assert.Equal(t, 10*time.Second, time.Since(begin))
		opens, _, _ := down.counts()
		assert.Greater(t, opens, 3, "it was tried again")
	})
}

// Open may return only "context deadline exceeded". Run's error names the setting that set the
// deadline.
func TestStartTimeout_ErrorNamesSetting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := newFake("slow", Traits{})
		slow.open = func(int) error { return context.DeadlineExceeded }
		rt := &Runtime{}
		rt.Handle(newFake("fast", Traits{}), ackAll, Options{})
		rt.Handle(slow, ackAll, Options{})
		err := start(t, rt).wait()
		assert.ErrorContains(t, err, "1 of 2 sources opened within 30s")
		assert.ErrorContains(t, err, "raise Runtime.StartTimeout")
	})
}

// The Open call that StartTimeout interrupts returns only a deadline error. Run's error also
// includes the error of the previous call.
func TestStartTimeout_ErrorIncludesEarlierFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := newFake("down", Traits{})
		rt := &Runtime{StartTimeout: 10 * time.Second}
		over := time.Now().Add(rt.StartTimeout)
		down.open = func(n int) error {
			if n < 3 {
				return errTest
			}
			time.Sleep(time.Until(over))
			return os.ErrDeadlineExceeded
		}
		rt.Handle(down, ackAll, Options{})
		err := start(t, rt).wait()
		assert.ErrorIs(t, err, errTest)
		assert.ErrorIs(t, err, os.ErrDeadlineExceeded)
	})
}

// The status shows a source's error during and after a failed start. The failure ends every
// subscription, and unblocks a waiting Pause.
func TestRun_FailedStartEndsEverySubscription(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := newFake("down", Traits{})
		down.open = func(int) error { return errTest }
		rt := &Runtime{StartTimeout: 10 * time.Second}
		good := rt.Handle(newFake("good", Traits{}), ackAll, Options{})
		bad := rt.Handle(down, ackAll, Options{})
		r := start(t, rt)
		synctest.Wait()
		assert.Equal(t, StateOpening, bad.Status().State)
		assert.ErrorIs(t, bad.Status().Err, errTest)
		assert.ErrorContains(t, rt.Ready(), errTest.Error())
		paused := make(chan error, 1)
		go func() { paused <- good.Pause(t.Context()) }()
		assert.ErrorIs(t, r.wait(), errTest)
		assert.NoError(t, <-paused)
		assert.Equal(t, []State{StateEnded, StateEnded}, []State{good.Status().State, bad.Status().State})
		assert.NoError(t, good.Status().Err)
		assert.ErrorIs(t, bad.Status().Err, errTest)
	})
}

func TestStartWaitsForABrokerThatComesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		late := newFake("late", Traits{})
		late.open = func(n int) error {
			if n < 4 {
				return errTest
			}
			return nil
		}
		rt := &Runtime{}
		rt.Handle(late, ackAll, Options{})
		r := start(t, rt)
		time.Sleep(10 * time.Second)
		require.NotNil(t, late.session(1))
		assert.NoError(t, r.stop())
	})
}

func TestRunEndsWhileStarting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := newFake("down", Traits{})
		down.open = func(int) error { return errTest }
		rt := &Runtime{}
		rt.Handle(down, ackAll, Options{})
		r := start(t, rt)
		time.Sleep(time.Second)
		assert.NoError(t, r.stop(), "stopping during the start is not an error")
	})
}

func TestRun_IsCalledOnce(t *testing.T) {
	rt := &Runtime{}
	source := newFake("queue", Traits{})
	rt.Handle(source, ackAll, Options{})
	r := start(t, rt)
	require.Eventually(t, func() bool { return source.session(1) != nil }, 5*time.Second, time.Millisecond)
	assert.ErrorIs(t, rt.Run(t.Context()), ErrRunning)
	assert.NoError(t, r.stop())
	assert.ErrorIs(t, rt.Run(t.Context()), ErrRunning)
}

func TestShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := newFake("queue", Traits{})
		rt := &Runtime{}
		rt.Handle(source, ackAll, Options{})
		r := start(t, rt)
		synctest.Wait()
		assert.NoError(t, rt.Shutdown(t.Context()))
		assert.NoError(t, rt.Shutdown(t.Context()), "a second time")
		assert.NoError(t, r.wait())
		opens, stops, closes := source.counts()
		assert.Equal(t, []int{1, 1, 1}, []int{opens, stops, closes})
	})
}

func TestShutdownBeforeRun(t *testing.T) {
	rt := &Runtime{}
	source := newFake("queue", Traits{})
	rt.Handle(source, ackAll, Options{})
	assert.NoError(t, rt.Shutdown(t.Context()))
	assert.NoError(t, rt.Run(t.Context()))
	opens, _, _ := source.counts()
	assert.Zero(t, opens)
}

// When the context of Shutdown ends, the drain ends early and handlers are cancelled.
func TestShutdownCutsTheDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := newFake("queue", Traits{})
		rt := &Runtime{DrainTimeout: time.Hour}
		rt.Handle(source, func(ctx context.Context, _ *Delivery) Outcome {
			<-ctx.Done()
			return Retry(context.Cause(ctx))
		}, Options{})
		r := start(t, rt)
		synctest.Wait()
		source.session(1).incoming <- deliveries("a")
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		begin := time.Now()
		assert.ErrorIs(t, rt.Shutdown(ctx), context.DeadlineExceeded)
		assert.NoError(t, r.wait(), "the handler ended once its context had")
		assert.Equal(t, time.Second, time.Since(begin))
		done := source.session(1).settlements()
		require.Len(t, done, 1)
		assert.Equal(t, ActionRelease, done[0].Verdict.Action, "a failure caused by the drain costs no attempt")
		assert.ErrorIs(t, done[0].Verdict.Cause, ErrDraining)
	})
}

func TestFailFast_EndsRunOnConfigError(t *testing.T) {
	for name, refuse := range map[string]func(f *fakeSource){
		"in a session": func(f *fakeSource) { f.session(1).fail <- errGone },
		"as it opens again": func(f *fakeSource) {
			f.onOpen(func(int) error { return errGone })
			f.session(1).fail <- ErrSessionLost
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				bad := newFake("bad", Traits{})
				good := newFake("good", Traits{})
				rt := &Runtime{FailFast: true}
				rt.Handle(bad, ackAll, Options{})
				rt.Handle(good, ackAll, Options{})
				r := start(t, rt)
				synctest.Wait()
				refuse(bad)
				assert.ErrorIs(t, r.wait(), errGone)
				assert.ErrorIs(t, rt.Shutdown(t.Context()), errGone, "Shutdown returns the error of Run")
				_, stops, closes := good.counts()
				assert.Equal(t, []int{1, 1}, []int{stops, closes}, "the others drain")
			})
		})
	}
}

func TestFailFast_DoesNotWaitForStuckHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("bad", Traits{})
		hang := make(chan struct{})
		defer close(hang)
		rt := &Runtime{FailFast: true, DrainTimeout: time.Second}
		rt.Handle(f, func(context.Context, *Delivery) Outcome { <-hang; return Ack() }, Options{})
		r := start(t, rt)
		synctest.Wait()
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		began := time.Now()
		f.session(1).fail <- errGone
		assert.ErrorIs(t, r.wait(), errGone)
		assert.Less(t, time.Since(began), time.Minute)
	})
}

// openedObserver calls do when a session opens.
type openedObserver struct {
	recorder
	do func()
}

func (o *openedObserver) Noticed(n Notice) {
	if n.Kind == NoticeOpened {
		o.do()
	}
}

// Run's context is cancelled at varying moments of the start. Every opened session must be closed.
func TestRun_CancelledDuringStartClosesSessions(t *testing.T) {
	for i := range sized(400, 2000) {
		f := newFake("queue", Traits{})
		ctx, cancel := context.WithCancel(t.Context())
		rt := &Runtime{Logger: discard, Observer: &openedObserver{do: func() {
			go func() {
				for range i % 97 {
					runtime.Gosched()
				}
				cancel()
			}()
		}}}
		rt.Handle(f, ackAll, Options{})
		require.NoError(t, rt.Run(ctx))
		cancel()
		opens, _, closes := f.counts()
		require.Equal(t, opens, closes, "run %d", i)
	}
}

func TestRun_AcceptsLargestSettings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		rt := &Runtime{DrainTimeout: math.MaxInt64, StartTimeout: math.MaxInt64}
		rt.Handle(f, ackAll, Options{Prefetch: maxInFlight, Timeout: math.MaxInt64, MaxAttempts: math.MaxInt, DeadLetter: "dead"})
		r := start(t, rt)
		synctest.Wait()
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		assert.Equal(t, []string{"a ack"}, actions(f.session(1).settlements()))
		assert.NoError(t, r.stop())
	})
}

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

func TestSubscriptionRemove_DuringTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := newFake("away", Traits{})
		down.onOpen(func(int) error { return errTest })
		rt := &Runtime{}
		good := rt.Handle(newFake("good", Traits{}), ackAll, Options{})
		removed := rt.Handle(down, ackAll, Options{})
		r := start(t, rt)
		synctest.Wait()
		require.NoError(t, removed.Remove(t.Context()))
		assert.NoError(t, good.WaitOpen(t.Context()), "a removed subscription cannot fail the start")
		assert.NoError(t, r.stop())
	})
}

// A source violates its contract by blocking in one of its methods. Run must still return, and each
// delivery must be reported once.
func TestRun_ReturnsWhenSourceCallHangs(t *testing.T) {
	for _, call := range []string{"Open", "Receive", "Settle", "Stop", "Close"} {
		t.Run(call, func(t *testing.T) {
			var until chan struct{}
			f := newFake("queue", Traits{})
			switch call {
			case "Open":
				f.open = func(n int) error {
					if n > 1 {
						<-until
					}
					return nil
				}
			case "Receive":
				f.receive = func(ctx context.Context, c *fakeConsumer, buf []*Delivery) (int, error) {
					n, err := c.defaultReceive(ctx, buf)
					if ctx.Err() != nil {
						<-until
					}
					return n, err
				}
			case "Settle":
				f.settle = func(_ context.Context, c *fakeConsumer, batch []Settlement) {
					<-until
					c.defaultSettle(batch)
				}
			case "Stop":
				f.stopping = func(context.Context) { <-until }
			case "Close":
				f.closing = func(context.Context) { <-until }
			}
			withSource(t, f, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
				until = make(chan struct{})
				f.session(1).incoming <- deliveries("a", "b")
				synctest.Wait()
				if call == "Open" {
					f.session(1).fail <- ErrSessionLost
					time.Sleep(time.Minute)
				}
				_ = r.stopsWithin(t, time.Minute)
				close(until)
				time.Sleep(time.Minute)
				assert.ElementsMatch(t, []string{"a", "b"}, ids(seen.results()), "each delivery is reported once")
				opens, _, closes := f.counts()
				assert.Equal(t, opens, closes, "a session that opened late is closed too")
			})
		})
	}
}

// Run reports the invalid settings of all sources together, before it opens any of them.
func TestRun_ChecksAllSourcesBeforeOpening(t *testing.T) {
	refused := func(setting string) *fakeSource {
		f := newFake(setting, Traits{})
		f.checkErr = &ConfigError{Source: setting, Setting: setting}
		return f
	}
	good := newFake("good", Traits{})
	one := refused("one")
	two := refused("two")
	rt := &Runtime{Logger: discard}
	for _, f := range []*fakeSource{good, one, two} {
		rt.Handle(f, ackAll, Options{})
	}
	err := rt.Run(t.Context())
	assert.ErrorIs(t, err, one.checkErr)
	assert.ErrorIs(t, err, two.checkErr)
	assert.Zero(t, good.opens+one.opens+two.opens)
}

// When one source fails to start, the error names only that source. The log explains why the other
// source was closed.
func TestRun_StartErrorNamesOnlyFailedSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fine := newFake("fine", Traits{})
		refused := newFake("refused", Traits{})
		lines := newLogLines()
		refused.onOpen(func(int) error {
			time.Sleep(time.Second) // the other is open by then
			return &ConfigError{Source: "refused", Setting: "Queue", Reason: "there is none", Fix: "make it"}
		})
		rt := &Runtime{Logger: lines.logger()}
		rt.Handle(fine, ackAll, Options{})
		rt.Handle(refused, ackAll, Options{})
		err := rt.Run(t.Context())
		require.ErrorContains(t, err, "there is none")
		assert.NotContains(t, err.Error(), "fine")
		assert.Equal(t, 1, lines.containing("another source failed to start"))
	})
}
