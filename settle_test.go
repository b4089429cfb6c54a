package settle

import (
	"context"
	"fmt"
	"math"
	"os"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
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

// A ConfigError after a successful start is not fatal. The source is reopened until the problem is
// fixed, and other sources keep running.
func TestReopen_RetriesAfterConfigError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bad := newFake("bad", Traits{})
		good := newFake("good", Traits{})
		observer := &recorder{}
		lines := newLogLines()
		rt := &Runtime{Observer: observer, Logger: lines.logger()}
		rt.Handle(bad, ackAll, Options{})
		rt.Handle(good, ackAll, Options{})
		r := start(t, rt)
		synctest.Wait()
		bad.onOpen(func(int) error { return errGone })
		bad.session(1).fail <- errGone
		time.Sleep(10 * time.Minute)
		assert.Greater(t, len(observer.noticesOf(NoticeFailed)), 30, "Open is retried")
		assert.InDelta(t, 10, lines.containing("failed"), 2, "a line a minute")
		status := rt.Status()
		assert.Equal(t, []State{StateRefused, StateOpen}, []State{status[0].State, status[1].State})
		assert.Equal(t, errGone, status[0].Err)
		assert.Greater(t, time.Since(status[0].Since), 9*time.Minute)
		good.session(1).incoming <- deliveries("a")
		synctest.Wait()
		assert.Len(t, good.session(1).settlements(), 1, "the other source keeps running")

		bad.onOpen(nil)
		time.Sleep(maxConfigBackoff)
		require.NotNil(t, bad.session(2))
		bad.session(2).incoming <- deliveries("b")
		synctest.Wait()
		assert.Len(t, bad.session(2).settlements(), 1)
		assert.Equal(t, StateOpen, rt.Status()[0].State)
		assert.NoError(t, r.stop())
		assert.Equal(t, StateEnded, rt.Status()[0].State)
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

// A ConfigError with MayPass, such as a connection limit, is retried even with FailFast. At startup
// the retries end at StartTimeout. Later they continue indefinitely.
func TestOpen_RetriesConfigErrorThatMayPass(t *testing.T) {
	full := &ConfigError{Source: "queue", Setting: "URL", Reason: "a limit of connections is reached", MayPass: true}
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		f.open = func(n int) error {
			if n < 5 {
				return full
			}
			return nil
		}
		rt := &Runtime{FailFast: true}
		rt.Handle(f, ackAll, Options{})
		r := start(t, rt)
		time.Sleep(20 * time.Second)
		require.NotNil(t, f.session(1))
		f.onOpen(func(n int) error {
			if n < 30 {
				return fmt.Errorf("opening: %w", full)
			}
			return nil
		})
		f.session(1).fail <- ErrSessionLost
		time.Sleep(10 * time.Minute)
		require.NotNil(t, f.session(2))
		assert.NoError(t, r.stop())
	})
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		f.open = func(int) error { return full }
		rt := &Runtime{StartTimeout: 10 * time.Second}
		rt.Handle(f, ackAll, Options{})
		begin := time.Now()
		assert.ErrorIs(t, start(t, rt).wait(), full)
		assert.Equal(t, 10*time.Second, time.Since(begin))
	})
}

// Open can return context.Canceled although Run's context is alive. That is a failure, not a
// shutdown.
func TestOpen_UnrelatedCancellationIsFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("down", Traits{})
		f.open = func(int) error { return fmt.Errorf("dial: the client is closed: %w", context.Canceled) }
		rt := &Runtime{}
		rt.Handle(f, ackAll, Options{})
		assert.ErrorContains(t, start(t, rt).wait(), "the client is closed")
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
