package settle

import (
	"context"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// A ring stays first in, first out while it grows and wraps around.
func TestRing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var r ring
		var want []*Delivery
		for range rapid.IntRange(1, 100).Draw(t, "steps") {
			if rapid.Bool().Draw(t, "push") {
				d := new(Delivery)
				r.push(d)
				want = append(want, d)
				continue
			}
			into := make([]*Delivery, rapid.IntRange(0, 20).Draw(t, "most"))
			n := r.pop(into)
			if n != min(len(into), len(want)) {
				t.Fatalf("popped %d of %d into %d", n, len(want), len(into))
			}
			for i := range n {
				if into[i] != want[i] {
					t.Fatalf("item %d is out of order", i)
				}
			}
			want = want[n:]
		}
	})
}

func newIntake(limit int) *intake {
	q := new(intake)
	q.init()
	q.setLimit(limit)
	return q
}

// With concurrent receivers and workers, the deliveries in flight never exceed the limit, and none
// is lost or stuck.
func TestIntakeUnderLoad(t *testing.T) {
	const limit, total = 7, 20000
	q := newIntake(limit)
	var over atomic.Bool
	var left, inFlight atomic.Int64
	left.Store(total)
	var all sync.WaitGroup
	for range 3 {
		all.Go(func() {
			for {
				room := q.reserve(4, new(reservation), over.Load)
				if room == 0 {
					return
				}
				if n := inFlight.Add(int64(room)); n > limit {
					t.Errorf("%d in flight with a limit of %d", n, limit)
				}
				n := room
				if room > 1 {
					n-- // the source returns fewer than requested
				}
				items := make([]*Delivery, n)
				for i := range items {
					items[i] = new(Delivery)
				}
				inFlight.Add(int64(n - room))
				q.put(items, room-n)
			}
		})
	}
	for range 5 {
		all.Go(func() {
			into := make([]*Delivery, 1)
			for finished := 0; ; finished = 1 {
				if finished == 1 {
					inFlight.Add(-1)
				}
				if n, _ := q.next(finished, into); n == 0 {
					return
				}
				if left.Add(-1) == 0 {
					over.Store(true)
					q.wake()
					q.close()
				}
			}
		})
	}
	all.Wait()
	assert.LessOrEqual(t, left.Load(), int64(0))
}

func TestIntakeFill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newIntake(10)
		into := make([]*Delivery, 3)
		begin := time.Now()
		go func() {
			time.Sleep(time.Second)
			q.put(deliveries("a", "b"), 0)
		}()
		assert.Equal(t, 2, q.fill(into, 5*time.Second, never))
		assert.Equal(t, 5*time.Second, time.Since(begin), "it waits for the third")
		q.put(deliveries("a", "b", "c", "d"), 0)
		assert.Equal(t, 3, q.fill(into, time.Hour, never), "a full batch returns immediately")
		assert.Equal(t, 1, q.fill(into, 0, never), "no wait")
		go func() {
			time.Sleep(time.Second)
			q.close()
		}()
		assert.Equal(t, 0, q.fill(into, time.Hour, never), "closed")
	})
}

// Two partial batches together hold all the prefetch capacity. The second returns immediately,
// because nothing more can arrive while both wait.
func TestIntakeFill_DoesNotWaitWhenBatchesHoldAllCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newIntake(2)
		require.Equal(t, 2, q.reserve(2, new(reservation), never))
		q.put(deliveries("a", "b"), 0)
		var mine, other [4]*Delivery
		for _, into := range [][]*Delivery{mine[:1], other[:1]} {
			n, _ := q.next(0, into)
			require.Equal(t, 1, n)
		}
		begin := time.Now()
		waiting := make(chan int, 1)
		go func() { waiting <- q.fill(mine[1:], time.Hour, never) }()
		synctest.Wait()
		assert.Zero(t, q.fill(other[1:], time.Hour, never))
		assert.Zero(t, time.Since(begin), "nothing more can come")
		q.setExcess(1)
		assert.Zero(t, <-waiting, "an excess hold uses the remaining capacity")
		assert.Zero(t, time.Since(begin))
	})
}

func never() bool { return false }

// Deliveries of one lane are handled one at a time and in order, even while a settlement is being
// retried. Other lanes are not blocked.
func TestLane_HandlesInOrderAndWaitsForSettlement(t *testing.T) {
	var mu sync.Mutex
	var order []string
	handler := func(_ context.Context, d *Delivery) Outcome {
		mu.Lock()
		defer mu.Unlock()
		order = append(order, d.ID)
		return Ack()
	}
	lane := func(d *Delivery) string { return d.ID[:1] }
	withRuntime(t, Traits{}, Options{Workers: 8, Lane: lane}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		c := f.session(1)
		failures := 1
		c.onSettle(func(batch []Settlement) {
			for i := range batch {
				if batch[i].Delivery.ID == "a1" && failures > 0 {
					failures--
					batch[i].Err = errTest
				}
			}
		})
		c.incoming <- deliveries("a1", "a2", "b1", "a3", "b2")
		synctest.Wait()
		mu.Lock()
		assert.ElementsMatch(t, []string{"a1", "b1", "b2"}, order, "lane a waits for its settlement")
		mu.Unlock()
		time.Sleep(time.Minute)
		mu.Lock()
		assert.Equal(t, []string{"a2", "a3"}, order[3:])
		mu.Unlock()
		assert.NoError(t, r.stop())
	})
}

// Earlier Receive calls take longer than later ones. The lane still keeps the source's order.
func TestLane_KeepsSourceOrder(t *testing.T) {
	f := newFake("queue", Traits{Receivers: 2, MaxReceive: 1})
	var calls atomic.Int64
	f.receive = func(ctx context.Context, _ *fakeConsumer, buf []*Delivery) (int, error) {
		const all = 9
		n := calls.Add(1)
		if n > all {
			<-ctx.Done()
			return 0, ctx.Err()
		}
		time.Sleep(time.Duration(all-n) * time.Millisecond)
		return copy(buf, deliveries(strconv.Itoa(int(n)))), nil
	}
	o := Options{Workers: 4, Lane: func(*Delivery) string { return "one" }}
	withSource(t, f, o, ackAll, func(t *testing.T, _ *fakeSource, r *running, seen *recorder) {
		time.Sleep(time.Second)
		assert.Equal(t, []string{"1", "2", "3", "4", "5", "6", "7", "8", "9"}, ids(seen.results()))
		assert.NoError(t, r.stop())
	})
}

func TestLane_ContinuesDuringRetryDelay(t *testing.T) {
	handler := func(_ context.Context, d *Delivery) Outcome {
		if d.ID == "a1" {
			return RetryAfter(time.Minute, errTest)
		}
		return Ack()
	}
	lane := func(d *Delivery) string { return "one" }
	withRuntime(t, Traits{}, Options{Workers: 8, Lane: lane}, handler, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		f.session(1).incoming <- deliveries("a1", "a2")
		synctest.Wait()
		assert.Equal(t, []string{"a2 ack"}, actions(f.session(1).settlements()))
	})
}

func TestLane_PanicFailsDelivery(t *testing.T) {
	lane := func(d *Delivery) string { panic(errTest) }
	withRuntime(t, Traits{Delay: DelayBySource}, Options{MaxAttempts: 3, DeadLetter: "dead", Lane: lane}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		done := f.session(1).settlements()
		assert.Equal(t, []string{"a retry"}, actions(done))
		assert.ErrorIs(t, done[0].Verdict.Cause, errTest)
	})
}

func TestLane_WaitingDeliveriesAreReleasedInDrain(t *testing.T) {
	var release chan struct{}
	handler := func(context.Context, *Delivery) Outcome { <-release; return Ack() }
	lane := func(d *Delivery) string { return "one" }
	withRuntime(t, Traits{}, Options{Workers: 8, Lane: lane}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		release = make(chan struct{})
		f.session(1).incoming <- deliveries("a", "b", "c")
		synctest.Wait()
		r.cancel()
		synctest.Wait()
		assert.Equal(t, []string{"b release", "c release"}, actions(f.session(1).settlements()))
		close(release)
		assert.NoError(t, r.wait())
		assert.Len(t, f.session(1).settlements(), 3)
	})
}

func TestLane_IsInvalidForBatchesOfWholeGroups(t *testing.T) {
	f := newFake("queue", Traits{Whole: true})
	rt := &Runtime{}
	rt.HandleBatch(f, func(context.Context, []*Delivery) []Outcome { return nil }, Options{Lane: func(d *Delivery) string { return d.Key }})
	var config *ConfigError
	require.ErrorAs(t, start(t, rt).wait(), &config)
	assert.Equal(t, "Lane", config.Setting)
	opens, _, closes := f.counts()
	assert.Equal(t, opens, closes)
}

func TestLane_SerializesWholeGroupsOfOne(t *testing.T) {
	var inFlight, most atomic.Int32
	handler := func(context.Context, *Delivery) Outcome {
		most.Store(max(most.Load(), inFlight.Add(1)))
		time.Sleep(time.Second)
		inFlight.Add(-1)
		return Ack()
	}
	traits := Traits{Whole: true, Delay: DelayBySource, Receivers: 2, MaxReceive: 1}
	lane := func(*Delivery) string { return "one" }
	withRuntime(t, traits, Options{Workers: 4, Lane: lane}, handler, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		for range 3 {
			f.session(1).incoming <- deliveries("a")
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		assert.Len(t, f.session(1).settlements(), 3)
		assert.Equal(t, int32(1), most.Load())
	})
}

func TestLanePurge(t *testing.T) {
	l := lanes{key: func(d *Delivery) string { return d.Key }}
	head := &Delivery{Key: "k"}
	waits := &Delivery{Key: "k"}
	alone := new(Delivery)
	assert.True(t, l.enter(head))
	assert.False(t, l.enter(waits))
	assert.True(t, l.enter(alone), "a delivery without a key has no lane")
	assert.True(t, l.enter(new(Delivery)))
	assert.Equal(t, []*Delivery{waits}, l.purge())
	assert.Nil(t, l.leave(waits), "it never had the lane")
	assert.Nil(t, l.leave(head))
	assert.Nil(t, l.leave(head), "a second time")
	assert.Empty(t, l.byName, "an empty lane is removed")
}

// A Lane function that calls Goexit, as t.FailNow does, fails only its own delivery.
func TestLane_GoexitFailsDelivery(t *testing.T) {
	lane := func(d *Delivery) string {
		if d.ID == "b" {
			runtime.Goexit()
		}
		return "one"
	}
	o := Options{Lane: lane, MaxAttempts: 3, DeadLetter: "dead"}
	withRuntime(t, Traits{Delay: DelayBySource}, o, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		f.session(1).incoming <- deliveries("a", "b", "c")
		synctest.Wait()
		f.session(1).incoming <- deliveries("d")
		synctest.Wait()
		done := f.session(1).settlements()
		assert.ElementsMatch(t, []string{"a ack", "b retry", "c ack", "d ack"}, actions(done))
		assert.Empty(t, seen.noticesOf(NoticeLost))
		assert.NoError(t, r.stop())
	})
}

// A settler can free a lane after the drain has closed the intake. No worker would take the lane's
// next delivery, so it is released.
func TestLane_FreedAfterIntakeClosesReleasesNext(t *testing.T) {
	f := newFake("queue", Traits{})
	sub := newSubscription(f, ackAll, nil, Options{Lane: func(*Delivery) string { return "one" }})
	require.NoError(t, sub.prepare(nil, discard, false))
	c, err := f.Open(t.Context(), sub.reg)
	require.NoError(t, err)
	s := newSession(sub, c)
	s.settleQueue.unstarted = 0 // start no settler, so that the test can read the queue
	ds := deliveries("a", "b")
	s.accept(ds, 2)
	assert.Len(t, sub.intake.close(), 1, "a is ready, b waits for it")
	s.freeLane(ds[0])
	s.settleQueue.close() // take does not wait
	released := make([]*Delivery, 2)
	require.Equal(t, 1, s.settleQueue.take(released))
	assert.Equal(t, "b", released[0].ID)
	assert.Equal(t, ActionRelease, released[0].state.verdict.Action)
}

// Only one worker is being woken at a time, however many deliveries arrive. It wakes the next
// before it runs its handler, which may block.
func TestWorkerPool_EachWorkerWakesTheNext(t *testing.T) {
	q := newIntake(10)
	called := 0
	for range 8 {
		q.workers.unstarted = append(q.workers.unstarted, func() { called++ })
	}
	q.put(deliveries("a", "b"), 0)
	q.put(deliveries("c"), 0)
	for want := 1; want <= 3; want++ {
		assert.Equal(t, want, called)
		q.workerStarted()
		q.next(0, make([]*Delivery, 1))
	}
	assert.Equal(t, 3, called, "no delivery is left for a fourth worker")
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
