package settle

import (
	"context"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestConcurrentReceiversAndSettlers(t *testing.T) {
	var inSettle, most atomic.Int32
	withRuntime(t, Traits{Receivers: 4, Settlers: 3, MaxSettle: 1}, Options{Workers: 8}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		c.onSettle(func([]Settlement) {
			most.Store(max(most.Load(), inSettle.Add(1)))
			inSettle.Add(-1)
		})
		for i := range 50 {
			c.incoming <- deliveries(strconv.Itoa(i))
		}
		synctest.Wait()
		assert.Len(t, c.settlements(), 50)
		for _, call := range c.settleCalls() {
			assert.Len(t, call, 1, "MaxSettle")
		}
		assert.LessOrEqual(t, most.Load(), int32(3))
	})
}

// When a session is lost, its running, held and prefetched deliveries all end with ErrSessionLost.
// The next session works normally.
func TestLostSession_EndsAllItsDeliveries(t *testing.T) {
	var causes chan error
	handled := make(chan string, 10)
	handler := func(ctx context.Context, d *Delivery) Outcome {
		handled <- d.ID
		switch d.ID {
		case "works":
			<-ctx.Done()
			causes <- context.Cause(ctx)
		case "waits":
			return RetryAfter(time.Minute, errTest)
		}
		return Ack()
	}
	withRuntime(t, Traits{}, Options{Workers: 1}, handler, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		causes = make(chan error, 1)
		first := f.session(1)
		first.incoming <- deliveries("waits", "works", "queued")
		synctest.Wait()
		first.fail <- fmt.Errorf("cut off: %w", ErrSessionLost)
		synctest.Wait()
		assert.ErrorIs(t, <-causes, ErrSessionLost, "the handler's context has the loss as its cause")
		ended := seen.results()
		require.Len(t, ended, 3)
		for _, s := range ended {
			assert.ErrorIs(t, s.Err, ErrSessionLost, s.Delivery.ID)
		}
		assert.Empty(t, first.settleCalls(), "nothing was settled on the lost session")
		assert.Len(t, seen.noticesOf(NoticeLost), 1)
		require.Len(t, seen.noticesOf(NoticeHoldsLost), 1, "the shortened retry delay is reported")

		time.Sleep(time.Minute)
		second := f.session(2)
		require.NotNil(t, second)
		second.incoming <- deliveries("again")
		synctest.Wait()
		assert.Equal(t, []string{"again ack"}, actions(second.settlements()))
		assert.NoError(t, r.stop())
		close(handled)
		var all []string
		for id := range handled {
			all = append(all, id)
		}
		assert.Equal(t, []string{"waits", "works", "again"}, all, "the prefetched delivery is not handled")
		opens, stops, closes := f.counts()
		assert.Equal(t, []int{2, 1, 2}, []int{opens, stops, closes}, "a lost session is closed and not stopped")
	})
}

// A handler that ignores its context blocks only its worker. The next session opens without waiting
// for it, and its late outcome is discarded.
func TestLostSession_DoesNotWaitForHandlers(t *testing.T) {
	var hang chan struct{}
	handler := func(_ context.Context, d *Delivery) Outcome {
		if d.ID == "hangs" {
			<-hang
		}
		return Ack()
	}
	withRuntime(t, Traits{}, Options{Workers: 2}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		hang = make(chan struct{})
		f.session(1).incoming <- deliveries("hangs")
		synctest.Wait()
		f.session(1).fail <- ErrSessionLost
		time.Sleep(time.Minute)
		f.session(2).incoming <- deliveries("next")
		synctest.Wait()
		assert.Equal(t, []string{"next ack"}, actions(f.session(2).settlements()))
		close(hang)
		synctest.Wait()
		assert.Empty(t, f.session(1).settleCalls())
		ended := seen.results()
		require.Len(t, ended, 2)
		assert.ErrorIs(t, ended[1].Err, ErrSessionLost)
	})
}

func TestLostLease_CancelsHandlerContext(t *testing.T) {
	var causes chan error
	handler := func(ctx context.Context, _ *Delivery) Outcome {
		<-ctx.Done()
		causes <- context.Cause(ctx)
		return Retry(ctx.Err())
	}
	withRuntime(t, Traits{}, Options{Workers: 1}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		causes = make(chan error, 2)
		ds := deliveries("works", "waits")
		f.session(1).incoming <- ds
		synctest.Wait()
		f.notify(Notice{Kind: NoticeLeaseLost, Delivery: ds[1]})
		f.notify(Notice{Kind: NoticeLeaseLost, Delivery: ds[0], Err: errTest})
		synctest.Wait()
		cause := <-causes
		assert.ErrorIs(t, cause, ErrLeaseLost)
		assert.ErrorIs(t, cause, errTest)
		assert.Equal(t, []string{"works retry", "waits release"}, actions(f.session(1).settlements()), "the prefetched delivery is released without being handled")
		assert.Len(t, seen.noticesOf(NoticeLeaseLost), 2)
	})
}

// While the prefetch is full, no Receive call is running to report a lost session. A notice or a
// failed settlement must reveal the loss instead.
func TestLostSession_IsDetectedWhilePrefetchIsFull(t *testing.T) {
	for _, c := range []struct {
		name string
		lose func(f *fakeSource, c *fakeConsumer, release chan struct{})
	}{
		{"by a notice of the source", func(f *fakeSource, _ *fakeConsumer, _ chan struct{}) {
			f.notify(Notice{Kind: NoticeLost, Err: errTest})
		}},
		{"by a settlement", func(_ *fakeSource, c *fakeConsumer, release chan struct{}) {
			c.onSettle(failWith(ErrSessionLost))
			release <- struct{}{}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			var release chan struct{}
			handled := 0
			ended := 0
			handler := func(ctx context.Context, _ *Delivery) Outcome {
				handled++
				select {
				case <-ctx.Done():
					assert.ErrorIs(t, context.Cause(ctx), ErrSessionLost)
				case <-release:
				}
				ended++
				return Ack()
			}
			withRuntime(t, Traits{}, Options{Prefetch: 4}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
				release = make(chan struct{})
				f.session(1).incoming <- deliveries("1", "2", "3", "4")
				synctest.Wait()
				c.lose(f, f.session(1), release)
				time.Sleep(time.Minute)
				synctest.Wait()
				require.NotNil(t, f.session(2), "the next session is open")
				assert.LessOrEqual(t, handled, 2, "prefetched deliveries are not handled after the loss")
				assert.Equal(t, handled, ended, "a handler's context ends with its session")
				assert.Len(t, seen.results(), 4)
			})
		})
	}
}

// A source can report a loss before Open returns, or after the next session has opened. In both
// cases the notice applies only to its own session.
func TestLostSession_NoticeAppliesToItsOwnSession(t *testing.T) {
	f := newFake("queue", Traits{})
	var first func(Notice)
	f.open = func(n int) error {
		if n == 1 {
			first = f.notifyFunc()
			first(Notice{Kind: NoticeLost, Err: errTest})
		}
		return nil
	}
	withSource(t, f, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		time.Sleep(time.Minute)
		require.NotNil(t, f.session(2), "a loss reported during Open ends the first session")
		first(Notice{Kind: NoticeLost, Err: errTest})
		time.Sleep(time.Minute)
		assert.Nil(t, f.session(3), "a late notice does not end the second session")
		f.session(2).incoming <- deliveries("a")
		synctest.Wait()
		assert.Equal(t, []string{"a ack"}, actions(f.session(2).settlements()))
		assert.Len(t, seen.noticesOf(NoticeLost), 1)
	})
}

// goroutines waits until all goroutines are blocked, and counts the receivers, workers and
// settlers.
func goroutines() string {
	synctest.Wait()
	stacks := make([]byte, 1<<20)
	all := string(stacks[:runtime.Stack(stacks, true)])
	count := func(name string) int { return strings.Count(all, "settle.(*"+name+"(") }
	return fmt.Sprintf("%d receivers, %d workers, %d settlers", count("session).receive"), count("worker).run"), count("session).runSettler"))
}

// A new subscription runs only its own goroutine and one receiver. The others start on demand.
func TestGoroutines_StartOnDemand(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome {
		time.Sleep(time.Second)
		return Ack()
	}
	withRuntime(t, Traits{Receivers: 2, Settlers: 2}, Options{Workers: 8}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		assert.Equal(t, "1 receivers, 0 workers, 0 settlers", goroutines())
		for i := range 3 {
			f.session(1).incoming <- deliveries("a")
			synctest.Wait()
			assert.Equal(t, fmt.Sprintf("1 receivers, %d workers, 0 settlers", i+1), goroutines())
			time.Sleep(time.Millisecond) // so that the handlers finish one at a time
		}
		time.Sleep(2 * time.Second)
		f.session(1).incoming <- deliveries("b")
		synctest.Wait()
		assert.Equal(t, "1 receivers, 3 workers, 1 settlers", goroutines(), "an idle worker is reused")
		f.session(1).incoming <- deliveries(strings.Split("0123456789012345678901234567890", "")...)
		synctest.Wait()
		assert.Equal(t, "2 receivers, 8 workers, 1 settlers", goroutines(), "a Receive that fills its buffer starts another receiver")
		assert.NoError(t, r.stop())
	})
}

// After a burst, the extra receivers and the settlers exit, and the workers stay. A second burst
// starts them again.
func TestGoroutines_ExitWhenIdle(t *testing.T) {
	f := newFake("queue", Traits{Receivers: 3, Settlers: 3, MaxReceive: 1, MaxSettle: 1})
	f.settle = func(_ context.Context, c *fakeConsumer, batch []Settlement) {
		time.Sleep(2 * idleAfter) // a session that has deliveries is not idle
		c.defaultSettle(batch)
	}
	withSource(t, f, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		for burst := 1; burst <= 2; burst++ {
			for _, id := range []string{"a", "b", "c"} {
				f.session(1).incoming <- deliveries(id)
				synctest.Wait()
			}
			time.Sleep(2 * idleAfter)
			assert.Equal(t, "3 receivers, 1 workers, 3 settlers", goroutines(), "busy")
			assert.Len(t, f.session(1).settlements(), 3*burst)
			time.Sleep(idleAfter)
			assert.Equal(t, "1 receivers, 1 workers, 0 settlers", goroutines(), "idle")
		}
		assert.Empty(t, seen.noticesOf(NoticeReceiveFailed), "stopping an extra receiver is not a receive failure")
	})
}

// An extra receiver exits when the session is idle, even if it is waiting for prefetch capacity.
// Capacity that it had reserved goes to the first receiver.
func TestGoroutines_ExtraReceiverExitsWhileWaitingForCapacity(t *testing.T) {
	withRuntime(t, Traits{Receivers: 2}, Options{Prefetch: 1}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		for n := 1; n <= 20; n++ { // either receiver may hold the only slot
			f.session(1).incoming <- deliveries("a")
			time.Sleep(2 * idleAfter)
			assert.Equal(t, "1 receivers, 1 workers, 0 settlers", goroutines())
			assert.Len(t, f.session(1).settlements(), n)
		}
	})
}

// A failed settlement can be held for a retry after its session was lost and the other holds have
// ended. Such holds must not reduce the prefetch capacity of the next session.
func TestLostSession_FreesCapacityOfLateHolds(t *testing.T) {
	f := newFake("queue", Traits{MaxHeld: 1})
	sub := newSubscription(f, ackAll, nil, Options{})
	require.NoError(t, sub.prepare(nil, discard, false))
	c, err := f.Open(t.Context(), sub.reg)
	require.NoError(t, err)
	s := newSession(sub, c)
	s.start()
	s.lose(ErrSessionLost)
	s.endHoldsAfter(time.Time{})
	for range 3 {
		d := new(Delivery)
		d.state.sess = s
		d.state.settleFailures = 1
		s.pending.Add(1)
		s.hold(d, time.Hour)
	}
	assert.Equal(t, 2, excessOf(sub))
	require.NoError(t, s.abandon())
	assert.Zero(t, excessOf(sub))
}

func excessOf(sub *Subscription) int {
	sub.intake.mu.Lock()
	defer sub.intake.mu.Unlock()
	return sub.intake.excess
}
