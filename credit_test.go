package settle

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Up to MaxHeld delayed retries use no prefetch capacity. Further ones do, so receiving stops until
// their delays end.
func TestHolds_ApplyBackpressureAboveMaxHeld(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome { return RetryAfter(time.Minute, errTest) }
	traits := Traits{MaxHeld: 5}
	withRuntime(t, traits, Options{Prefetch: 3}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		for i := range 20 {
			c.incoming <- deliveries(strconv.Itoa(i))
		}
		synctest.Wait()
		assert.Len(t, c.incoming, 20-5-3, "MaxHeld plus Prefetch are received")
		assert.Len(t, seen.noticesOf(NoticeHoldsFull), 1)
		time.Sleep(time.Minute)
		synctest.Wait()
		assert.Len(t, c.settlements(), 8)
		assert.Len(t, c.incoming, 20-16)
		time.Sleep(time.Hour)
		assert.Len(t, c.settlements(), 20)
	})
}

func TestPrefetch_BoundsDeliveriesInFlight(t *testing.T) {
	var release chan struct{}
	handler := func(context.Context, *Delivery) Outcome { <-release; return Ack() }
	for _, c := range []struct{ asked, trait, want int }{{5, 0, 5}, {5, 2, 2}, {5, 9, 5}} {
		withRuntime(t, Traits{Prefetch: c.trait}, Options{Workers: 2, Prefetch: c.asked}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
			release = make(chan struct{})
			for range 20 {
				f.session(1).incoming <- deliveries("a")
			}
			synctest.Wait()
			assert.Len(t, f.session(1).incoming, 20-c.want)
			close(release)
			synctest.Wait()
			assert.Len(t, f.session(1).settlements(), 20)
		})
	}
}

// Deliveries that are past MaxAttempts need no worker. They still count against the prefetch while
// they wait to be settled, so a blocked Settle stops the receiver.
func TestPrefetch_BoundsDeliveriesPastMaxAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		until := make(chan struct{})
		var handed atomic.Int64
		f := newFake("queue", Traits{})
		f.receive = func(ctx context.Context, _ *fakeConsumer, buf []*Delivery) (int, error) {
			time.Sleep(time.Millisecond)
			for i := range buf {
				buf[i] = &Delivery{Attempt: 2}
			}
			handed.Add(int64(len(buf)))
			return len(buf), ctx.Err()
		}
		f.settle = func(context.Context, *fakeConsumer, []Settlement) { <-until }
		rt := &Runtime{}
		rt.Handle(f, ackAll, Options{Prefetch: 10, MaxAttempts: 1, DeadLetter: "dead"})
		r := start(t, rt)
		time.Sleep(time.Minute)
		assert.LessOrEqual(t, handed.Load(), int64(10+minSettleQueue+defaultMaxPerCall), "the limit is the prefetch, the settle queue and one Settle call")
		close(until)
		assert.NoError(t, r.stop())
	})
}

// When a worker takes the last queued delivery, a waiting receiver wakes even if only one slot is
// free, because the other workers have nothing to do.
func TestIntake_WakesReceiverWhenEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newIntake(4)
		require.Equal(t, 4, q.reserve(4, new(reservation), never))
		ds := deliveries("a", "b", "of a's lane")
		var one [1]*Delivery
		q.put(ds[:2], 0)
		q.next(0, one[:])
		q.next(0, one[:])
		got := make(chan int, 1)
		go func() { got <- q.reserve(4, new(reservation), never) }()
		synctest.Wait()
		q.put(ds[2:], 0)
		q.next(1, one[:])
		synctest.Wait()
		assert.Len(t, got, 1, "the receiver wakes for the one free slot")
		q.setLimit(100)
		<-got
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

// A batch does not wait for BatchWait if it cannot fill. That happens when the source's prefetch is
// below BatchSize, or when the prefetched deliveries all wait in one lane.
func TestBatch_DoesNotWaitWhenPrefetchIsFull(t *testing.T) {
	for _, c := range []struct {
		name     string
		prefetch int
		lane     func(*Delivery) string
		done     int
	}{
		{"few are brought", 2, nil, 40},
		{"all are of one lane", 8, func(*Delivery) string { return "one" }, 32}, // after 32, capacity is free and batches wait again
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake("queue", Traits{Prefetch: c.prefetch})
				rt := &Runtime{}
				rt.HandleBatch(f, func(_ context.Context, ds []*Delivery) (os []Outcome) {
					for range ds {
						os = append(os, Ack())
					}
					return os
				}, Options{Workers: 2, BatchSize: 4, BatchWait: 5 * time.Second, Lane: c.lane})
				start(t, rt)
				synctest.Wait()
				for range 40 {
					f.session(1).incoming <- deliveries("a")
				}
				time.Sleep(20 * time.Second) // waiting for 20 batches would take 50 s with two workers
				synctest.Wait()
				assert.GreaterOrEqual(t, len(f.session(1).settlements()), c.done)
			})
		})
	}
}
