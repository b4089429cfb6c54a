package settle

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// withSubscription is like withRuntime, but passes the Subscription to the test and has no
// observer.
func withSubscription(t *testing.T, traits Traits, o Options, h Handler, test func(t *testing.T, f *fakeSource, r *running, sub *Subscription)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", traits)
		rt := &Runtime{}
		sub := rt.Handle(f, h, o)
		r := start(t, rt)
		synctest.Wait()
		test(t, f, r, sub)
	})
}

// Pause releases prefetched deliveries and waits for the running handler, whose outcome is applied.
// Nothing is received until Resume.
func TestPause_WaitsForHandlersAndReleasesPrefetched(t *testing.T) {
	for name, lane := range map[string]func(*Delivery) string{"alone": nil, "in a lane": func(*Delivery) string { return "one" }} {
		t.Run(name, func(t *testing.T) {
			var finish chan struct{}
			handler := func(_ context.Context, d *Delivery) Outcome {
				if d.ID == "a" {
					<-finish
				}
				return Ack()
			}
			withSubscription(t, Traits{}, Options{Lane: lane}, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
				finish = make(chan struct{})
				assert.Zero(t, sub.Status().InWork, "capacity that a receiver has reserved is not counted")
				f.session(1).incoming <- deliveries("a", "b", "c")
				synctest.Wait()
				assert.Equal(t, 3, sub.Status().InWork)
				paused := make(chan error, 1)
				go func() { paused <- sub.Pause(t.Context()) }()
				synctest.Wait()
				assert.ElementsMatch(t, []string{"b release", "c release"}, actions(f.session(1).settlements()))
				assert.Empty(t, paused, "a handler runs")
				assert.Equal(t, StateOpen, sub.Status().State)
				assert.True(t, sub.Status().PauseRequested)
				close(finish)
				require.NoError(t, <-paused)
				assert.Contains(t, actions(f.session(1).settlements()), "a ack")
				assert.Equal(t, StatePaused, sub.Status().State)
				time.Sleep(time.Hour)
				assert.Nil(t, f.session(2))
				opens, stops, closes := f.counts()
				assert.Equal(t, []int{1, 1, 1}, []int{opens, stops, closes})
				require.NoError(t, sub.Pause(t.Context()), "again")

				sub.Resume()
				assert.False(t, sub.Status().PauseRequested)
				synctest.Wait()
				require.NotNil(t, f.session(2))
				f.session(2).incoming <- deliveries("b", "c")
				synctest.Wait()
				assert.Len(t, f.session(2).settlements(), 2)
				assert.Equal(t, Counts{Ack: 3, Release: 2}, sub.Status().Counts)
				assert.NoError(t, r.stop())
			})
		})
	}
}

// A retry delay that is held in the process continues during a pause. Resume ends it early.
func TestPause_KeepsRetryDelays(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome { return RetryAfter(time.Minute, errTest) }
	for name, resumed := range map[string]bool{"in its time": false, "by Resume": true} {
		t.Run(name, func(t *testing.T) {
			withSubscription(t, Traits{}, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
				f.session(1).incoming <- deliveries("a")
				synctest.Wait()
				require.NoError(t, sub.Pause(t.Context()))
				time.Sleep(30 * time.Second)
				assert.Empty(t, f.session(1).settlements())
				if resumed {
					sub.Resume()
				} else {
					time.Sleep(30 * time.Second)
				}
				synctest.Wait()
				assert.Equal(t, []string{"a retry"}, actions(f.session(1).settlements()))
				assert.NoError(t, r.stop())
			})
		})
	}
}

// With Traits.UntilClose, the session withholds messages from other consumers until it closes. A
// pause therefore ends held delays immediately and closes the session.
func TestPause_ClosesSessionThatWithholdsMessages(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome { return RetryAfter(time.Hour, errTest) }
	withSubscription(t, Traits{UntilClose: true}, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		require.NoError(t, sub.Pause(t.Context()))
		synctest.Wait()
		assert.Equal(t, []string{"a retry"}, actions(f.session(1).settlements()))
		_, _, closes := f.counts()
		assert.Equal(t, 1, closes)
		assert.Equal(t, StatePaused, sub.Status().State)
		assert.NoError(t, r.stop())
	})
}

// Resume opens a new session even though a settlement of the old one keeps failing. That message
// returns to the broker.
func TestResume_DoesNotWaitForFailingSettlement(t *testing.T) {
	withSubscription(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.session(1).onSettle(failWith(errTest))
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		require.NoError(t, sub.Pause(t.Context()))
		time.Sleep(time.Hour)
		assert.Nil(t, f.session(2))
		sub.Resume()
		time.Sleep(time.Minute)
		require.NotNil(t, f.session(2))
		assert.Equal(t, StateOpen, sub.Status().State)
		assert.Zero(t, sub.Status().InWork)
		assert.NoError(t, r.stop(), "nothing is unfinished")
	})
}

// Pause succeeds while the server is unavailable, and stops reconnection until Resume.
func TestPause_DuringOutageStopsReopening(t *testing.T) {
	withSubscription(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.onOpen(func(int) error { return errTest })
		f.session(1).fail <- ErrSessionLost
		time.Sleep(time.Minute)
		require.NoError(t, sub.Pause(t.Context()))
		opens, _, _ := f.counts()
		time.Sleep(time.Hour)
		later, _, _ := f.counts()
		assert.Equal(t, opens, later, "nothing is opened")
		f.onOpen(nil)
		sub.Resume()
		time.Sleep(time.Minute)
		assert.Equal(t, StateOpen, sub.Status().State)
		assert.NoError(t, r.stop())
	})
}

func TestPause_SurvivesSessionLoss(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome { return RetryAfter(time.Hour, errTest) }
	withSubscription(t, Traits{}, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		require.NoError(t, sub.Pause(t.Context()))
		f.notify(Notice{Kind: NoticeLost, Err: errTest})
		time.Sleep(time.Minute)
		assert.Equal(t, StatePaused, sub.Status().State)
		opens, _, closes := f.counts()
		assert.Equal(t, []int{1, 1}, []int{opens, closes})
		assert.NoError(t, r.stop())
	})
}

func TestPause_BeforeRunStartsPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		rt := &Runtime{}
		sub := rt.Handle(f, ackAll, Options{})
		assert.Equal(t, StateOpening, sub.Status().State)
		require.NoError(t, sub.Pause(t.Context()))
		r := start(t, rt)
		time.Sleep(time.Minute)
		assert.Equal(t, StatePaused, sub.Status().State)
		sub.Resume()
		synctest.Wait()
		f.session(2).incoming <- deliveries("a")
		synctest.Wait()
		assert.Len(t, f.session(2).settlements(), 1)
		assert.NoError(t, r.stop())
	})
}

// A Pause that waits for a handler returns when its context ends or when Run ends.
func TestPause_ReturnsWhenContextOrRunEnds(t *testing.T) {
	handler := func(ctx context.Context, _ *Delivery) Outcome {
		<-ctx.Done()
		return Ack()
	}
	withSubscription(t, Traits{}, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		within, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		assert.ErrorIs(t, sub.Pause(within), context.DeadlineExceeded)
		ended := make(chan error, 1)
		go func() { ended <- sub.Pause(t.Context()) }()
		synctest.Wait()
		assert.NoError(t, r.stop())
		assert.NoError(t, <-ended)
		assert.Equal(t, []string{"a ack"}, actions(f.session(1).settlements()))
		assert.NoError(t, sub.Pause(t.Context()), "after Run")
		sub.Resume()
		assert.NoError(t, sub.Pause(t.Context()))
	})
}

// Resume interrupts a waiting Pause and opens a new session immediately. The handler that is still
// running is later settled on the old session.
func TestResume_DoesNotWaitForHandlers(t *testing.T) {
	var finish chan struct{}
	handler := func(_ context.Context, d *Delivery) Outcome {
		if d.ID == "a" {
			<-finish
		}
		return Ack()
	}
	withSubscription(t, Traits{}, Options{Workers: 2}, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		finish = make(chan struct{})
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		overtaken := make(chan error, 1)
		go func() { overtaken <- sub.Pause(t.Context()) }()
		synctest.Wait()
		sub.Resume()
		assert.ErrorContains(t, <-overtaken, "Resume")
		synctest.Wait()
		require.NotNil(t, f.session(2))
		assert.Equal(t, StateOpen, sub.Status().State)
		f.session(2).incoming <- deliveries("b")
		synctest.Wait()
		assert.Equal(t, []string{"b ack"}, actions(f.session(2).settlements()))

		paused := make(chan error, 1)
		go func() { paused <- sub.Pause(t.Context()) }()
		time.Sleep(time.Hour)
		assert.Empty(t, paused, "a handler of the first session runs")
		close(finish)
		require.NoError(t, <-paused)
		assert.Equal(t, []string{"a ack"}, actions(f.session(1).settlements()))
		synctest.Wait()
		_, _, closes := f.counts()
		assert.Equal(t, 2, closes)
		assert.NoError(t, r.stop())
	})
}

// A handler from before a Pause and Resume is still running at shutdown. The drain treats it like a
// handler of the current session.
func TestDrain_CoversHandlerFromBeforeResume(t *testing.T) {
	for name, c := range map[string]struct {
		down, stubborn bool
		want           string
	}{
		"it obeys its context":             {want: "a ack"},
		"it does not":                      {stubborn: true, want: "a release"},
		"it obeys, and the server is away": {down: true, want: "a ack"},
		"it does not, nor does the server": {down: true, stubborn: true, want: "a release"},
	} {
		t.Run(name, func(t *testing.T) {
			var finish chan struct{}
			handler := func(ctx context.Context, _ *Delivery) Outcome {
				<-ctx.Done()
				if c.stubborn {
					<-finish
				}
				return Ack()
			}
			withSubscription(t, Traits{}, Options{Workers: 2}, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
				finish = make(chan struct{})
				f.session(1).incoming <- deliveries("a")
				synctest.Wait()
				within, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				assert.ErrorIs(t, sub.Pause(within), context.DeadlineExceeded)
				if c.down {
					f.onOpen(func(int) error { return errTest })
				}
				sub.Resume()
				time.Sleep(time.Minute)
				err := r.stopsWithin(t, time.Minute)
				var drain *DrainError
				if c.stubborn && assert.ErrorAs(t, err, &drain) {
					assert.Equal(t, 1, drain.Unfinished)
				} else {
					assert.NoError(t, err)
				}
				assert.Equal(t, []string{c.want}, actions(f.session(1).settlements()))
				close(finish)
			})
		})
	}
}

func TestPause_WaitsForHandlersOfLostSession(t *testing.T) {
	for name, down := range map[string]bool{"with the next session": false, "without": true} {
		t.Run(name, func(t *testing.T) {
			var finish chan struct{}
			handler := func(context.Context, *Delivery) Outcome {
				<-finish
				return Ack()
			}
			withSubscription(t, Traits{}, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
				finish = make(chan struct{})
				f.session(1).incoming <- deliveries("a", "b")
				synctest.Wait()
				if down {
					f.onOpen(func(int) error { return errTest })
				}
				f.notify(Notice{Kind: NoticeLost})
				time.Sleep(time.Minute)
				paused := make(chan error, 1)
				go func() { paused <- sub.Pause(t.Context()) }()
				time.Sleep(time.Minute)
				assert.Empty(t, paused, "a handler runs")
				assert.NotEqual(t, StatePaused, sub.Status().State)
				assert.Equal(t, 1, sub.Status().InWork)
				close(finish)
				require.NoError(t, <-paused)
				assert.Equal(t, StatePaused, sub.Status().State)
				assert.NoError(t, r.stop())
			})
		})
	}
}

// A pause ends the wait for a partial batch, because no more deliveries can arrive.
func TestPause_DoesNotWaitForBatchToFill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		rt := &Runtime{}
		sub := rt.HandleBatch(f, func(context.Context, []*Delivery) []Outcome { return []Outcome{Ack()} }, Options{BatchSize: 100, BatchWait: 10 * time.Minute})
		r := start(t, rt)
		synctest.Wait()
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		within, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		assert.NoError(t, sub.Pause(within))
		assert.Len(t, f.session(1).settlements(), 1)
		assert.NoError(t, r.stop())
	})
}

// Pausing and resuming at any moment loses nothing and settles nothing twice.
func TestPausesUnderLoad(t *testing.T) {
	withSubscription(t, Traits{Receivers: 2, Settlers: 2}, Options{Workers: 4, Prefetch: 16}, func(context.Context, *Delivery) Outcome {
		time.Sleep(time.Millisecond)
		return Ack()
	}, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		const rounds = 200
		for n := 1; n <= rounds; n++ {
			s := f.session(n)
			for range 10 {
				s.incoming <- deliveries("a")
			}
			time.Sleep(time.Duration(n%7) * 300 * time.Microsecond)
			require.NoError(t, sub.Pause(t.Context()))
			resolved := len(s.settlements())
			assert.Equal(t, 10, resolved+len(s.incoming), "round %d", n)
			sub.Resume()
			synctest.Wait()
		}
		assert.NoError(t, r.stop())
		assert.Zero(t, sub.intake.inFlight, "no capacity stays reserved")
	})
}
