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
)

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
