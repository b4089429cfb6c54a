package settle

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRate(t *testing.T) {
	var at []time.Duration
	var begin time.Time
	handler := func(context.Context, *Delivery) Outcome {
		at = append(at, time.Since(begin))
		return Ack()
	}
	pauseBubble(t, Traits{}, Options{Rate: Rate{PerSecond: 10, Burst: 2}}, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		time.Sleep(time.Hour) // saves nothing up beyond Burst
		assert.False(t, sub.Status().Limited)
		begin = time.Now()
		for _, id := range []string{"a", "b", "c", "d", "e"} {
			f.session(1).incoming <- deliveries(id)
		}
		synctest.Wait()
		assert.True(t, sub.Status().Limited)
		time.Sleep(time.Minute)
		synctest.Wait()
		const ms = time.Millisecond
		assert.Equal(t, []time.Duration{0, 0, 0, 100 * ms, 200 * ms}, at, "one was allowed as the queue was empty, and two more")
		assert.NoError(t, r.stop())
	})
}

// Receives that fail bring nothing, and so use nothing up of a rate.
func TestAnOutageUsesUpNoRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		rt := &Runtime{}
		tries := 0
		f.receive = func(_ context.Context, _ *fakeConsumer, buf []*Delivery) (int, error) {
			if tries++; tries < 4 {
				return 0, errTest
			}
			return copy(buf, deliveries("a")), nil
		}
		sub := rt.Handle(f, ackAll, Options{Rate: Rate{PerSecond: 1.0 / 3600}})
		r := start(t, rt)
		time.Sleep(time.Minute)
		assert.EqualValues(t, 1, sub.Status().Counts.Ack)
		assert.Equal(t, StateOpen, sub.Status().State)
		time.Sleep(2 * time.Hour)
		assert.EqualValues(t, 3, sub.Status().Counts.Ack)
		assert.NoError(t, r.stop())
	})
}

// Where one Receive is the batch, a slow rate makes batches rare and not small.
func TestARateLeavesBatchesWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{Whole: true, MaxReceive: 100})
		rt := &Runtime{}
		began := time.Now()
		got := make(map[time.Duration]int)
		rt.HandleBatch(f, func(_ context.Context, ds []*Delivery) []Outcome {
			got[time.Since(began).Round(time.Second)] += len(ds)
			return slices.Repeat([]Outcome{Ack()}, len(ds))
		}, Options{BatchSize: 100, Rate: Rate{PerSecond: 10}})
		r := start(t, rt)
		synctest.Wait()
		for range 3 {
			f.session(1).incoming <- deliveries(make([]string, 100)...)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		assert.Equal(t, map[time.Duration]int{0: 200, 10 * time.Second: 100}, got, "one was allowed as the queue was empty")
		assert.NoError(t, r.stop())
	})
}

// However much the source has, no more than Burst come at once.
func TestABurstIsNoMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		rt := &Runtime{}
		f.receive = func(_ context.Context, _ *fakeConsumer, buf []*Delivery) (int, error) {
			return copy(buf, deliveries(make([]string, len(buf))...)), nil
		}
		sub := rt.Handle(f, ackAll, Options{Rate: Rate{PerSecond: 1, Burst: 30}})
		r := start(t, rt)
		time.Sleep(9500 * time.Millisecond)
		synctest.Wait()
		assert.EqualValues(t, 30+9, sub.Status().Counts.Ack)
		assert.NoError(t, r.stop())
	})
}

// After some failures in a row no handler begins for a while, then one, and all once that goes well. What has come meanwhile waits in the process.
func TestBreaker(t *testing.T) {
	var handled atomic.Int64
	var works atomic.Bool
	handler := func(_ context.Context, d *Delivery) Outcome {
		handled.Add(1)
		switch {
		case works.Load():
			return Ack()
		case d.ID == "bad":
			return DeadLetter(errTest) // the message is at fault, not what all need
		}
		return Retry(errTest)
	}
	o := Options{Workers: 2, Breaker: Breaker{After: 3, Pause: time.Second}, NoPacing: true}
	pauseBubble(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		c := f.session(1)
		for _, ids := range [][]string{{"a", "b"}, {"bad"}, {"c", "d"}} {
			c.incoming <- deliveries(ids...)
			synctest.Wait()
		}
		assert.Equal(t, StateOpen, sub.Status().State, "they were not three in a row")
		c.incoming <- deliveries("e", "f", "g", "h", "i", "j")
		synctest.Wait()
		status := sub.Status()
		assert.Equal(t, StatePaused, status.State)
		assert.False(t, status.PauseAsked)
		assert.ErrorIs(t, status.Err, errTest)
		begun := handled.Load()
		require.LessOrEqual(t, begun, int64(7), "one may be under way as the other fails")

		time.Sleep(time.Second) // one is tried
		synctest.Wait()
		assert.EqualValues(t, begun+1, handled.Load())
		assert.Equal(t, StatePaused, sub.Status().State)

		works.Store(true)
		time.Sleep(time.Second)
		synctest.Wait()
		assert.EqualValues(t, begun+1, handled.Load(), "it rests for longer each time")
		time.Sleep(time.Second)
		synctest.Wait()
		assert.EqualValues(t, 11, handled.Load())
		assert.Equal(t, StateOpen, sub.Status().State)
		for _, s := range c.done() {
			assert.NotEqual(t, ActionRelease, s.Verdict.Action, "nothing went back")
		}
		opens, _, _ := f.counts()
		assert.Equal(t, 1, opens)
		assert.NoError(t, r.stop())
	})
}

// Once Run has ended nothing is tried any more.
func TestABreakerEndsWithRun(t *testing.T) {
	o := Options{Breaker: Breaker{After: 1, Pause: time.Second}, NoPacing: true}
	pauseBubble(t, Traits{}, o, func(context.Context, *Delivery) Outcome { return Retry(errTest) }, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		assert.Equal(t, StatePaused, sub.Status().State)
		assert.NoError(t, r.stop())
		assert.False(t, sub.breaker.timer.Stop(), "it has a timer")
	})
}

// What a broker sends ahead must not lie here until the broker takes it back.
func TestASlowRateTakesLittleAhead(t *testing.T) {
	for perSecond, prefetch := range map[float64]int{0: 32, 0.1: 32, 0.01: 6, 0.001: 4} {
		o := Options{Workers: 4, Rate: Rate{PerSecond: perSecond}}
		assert.Equal(t, prefetch, o.registration(false, discard).Prefetch, perSecond)
	}
}

// A handler that hangs, and messages that no handler sees, keep no rest from ending.
func TestNobodyKeepsTheBreakerFromTrying(t *testing.T) {
	var works atomic.Bool
	handler := func(ctx context.Context, d *Delivery) Outcome {
		switch {
		case d.ID == "hangs":
			<-ctx.Done()
		case !works.Load():
			return Retry(errTest)
		}
		return Ack()
	}
	o := Options{Workers: 2, MaxAttempts: 5, DeadLetter: "dead", Breaker: Breaker{After: 1, Pause: time.Second}, NoPacing: true}
	pauseBubble(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		c := f.session(1)
		c.incoming <- deliveries("hangs")
		past := deliveries("past its cap")
		past[0].Attempt = 6
		c.incoming <- append(deliveries("fails"), past...)
		c.incoming <- deliveries("b", "c")
		synctest.Wait()
		require.Equal(t, StatePaused, sub.Status().State)
		works.Store(true)
		time.Sleep(time.Second + firstPace)
		synctest.Wait()
		assert.Equal(t, []string{"past its cap dead-letter", "b ack", "c ack", "fails retry"}, actions(c.done()))
		assert.Equal(t, StateOpen, sub.Status().State)
		assert.NoError(t, r.stop())
	})
}

// A handler that is tried and hangs costs its worker alone: another is tried after as long as the rest was.
func TestATrialThatHangs(t *testing.T) {
	var tries atomic.Int64
	handler := func(ctx context.Context, d *Delivery) Outcome {
		switch tries.Add(1) {
		case 1:
			return Retry(errTest)
		case 2:
			<-ctx.Done()
		}
		return Ack()
	}
	o := Options{Workers: 2, Breaker: Breaker{After: 1, Pause: time.Second}, NoPacing: true}
	pauseBubble(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, _ *Subscription) {
		f.session(1).incoming <- deliveries("a")
		time.Sleep(time.Second)
		synctest.Wait()
		f.session(1).incoming <- deliveries("hangs", "b", "c")
		synctest.Wait()
		require.EqualValues(t, 2, tries.Load())
		time.Sleep(time.Second)
		synctest.Wait()
		assert.Equal(t, []string{"a retry", "b ack", "c ack"}, actions(f.session(1).done()))
		assert.NoError(t, r.stop())
	})
}

// That handlers end with their session is no sign that what they need is away.
func TestALostSessionIsNoFailure(t *testing.T) {
	handler := func(ctx context.Context, _ *Delivery) Outcome {
		<-ctx.Done()
		return Retry(context.Cause(ctx))
	}
	o := Options{Workers: 3, Breaker: Breaker{After: 1, Pause: time.Hour}, NoPacing: true}
	pauseBubble(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.session(1).incoming <- deliveries("a", "b", "c")
		synctest.Wait()
		f.notify(Notice{Kind: NoticeLost, Err: errTest})
		time.Sleep(time.Minute)
		synctest.Wait()
		assert.Equal(t, StateOpen, sub.Status().State)
		assert.NoError(t, r.stop())
	})
}

// A batch that fills as a rest begins waits, too.
func TestABatchRestsAsItFills(t *testing.T) {
	var batches, last atomic.Int64 // how many, and how long the last one was
	handler := func(_ context.Context, batch []*Delivery) []Outcome {
		batches.Add(1)
		last.Store(int64(len(batch)))
		outcomes := make([]Outcome, len(batch))
		for i := range batch {
			outcomes[i] = Retry(errTest)
		}
		return outcomes
	}
	o := Options{Workers: 2, BatchSize: 3, BatchWait: time.Second, Breaker: Breaker{After: 1, Pause: time.Hour}, NoPacing: true}
	batchBubble(t, o, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		c := f.session(1)
		c.incoming <- deliveries("a")
		time.Sleep(o.BatchWait / 2) // one worker waits for its batch, which is over before that of the other
		c.incoming <- deliveries("b", "c", "d")
		time.Sleep(time.Minute)
		synctest.Wait()
		assert.EqualValues(t, 1, batches.Load(), "what is in no full batch waits")
		time.Sleep(time.Hour)
		synctest.Wait()
		assert.EqualValues(t, 2, batches.Load())
		assert.EqualValues(t, 1, last.Load(), "one is tried")
		assert.NoError(t, r.stop())
	})
}

// A session that is lost as the subscription rests does not end the rest.
func TestABreakerOutlivesItsSession(t *testing.T) {
	var handled atomic.Int64
	handler := func(context.Context, *Delivery) Outcome {
		handled.Add(1)
		return Retry(errTest)
	}
	o := Options{Workers: 2, Breaker: Breaker{After: 1, Pause: time.Hour}, NoPacing: true}
	pauseBubble(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		f.notify(Notice{Kind: NoticeLost, Err: errTest})
		time.Sleep(time.Minute)
		synctest.Wait()
		assert.Equal(t, StatePaused, sub.Status().State)
		time.Sleep(time.Hour)
		synctest.Wait()
		assert.Equal(t, StateOpen, sub.Status().State)
		f.session(2).incoming <- deliveries("b", "c")
		synctest.Wait()
		assert.EqualValues(t, 2, handled.Load(), "one is tried")
		assert.NoError(t, r.stop())
	})
}

// Who resumes does not wait for the end of a rest; who pauses stays paused after it.
func TestTheUserComesBeforeTheBreaker(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome { return Retry(errTest) }
	o := Options{Breaker: Breaker{After: 1, Pause: time.Minute}, NoPacing: true}
	pauseBubble(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		require.Equal(t, StatePaused, sub.Status().State)
		sub.Resume()
		synctest.Wait()
		require.Equal(t, StateOpen, sub.Status().State)

		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		require.NoError(t, sub.Pause(t.Context()))
		time.Sleep(time.Hour)
		synctest.Wait()
		assert.Equal(t, StatePaused, sub.Status().State)
		sub.Resume()
		synctest.Wait()
		assert.Equal(t, StateOpen, sub.Status().State)
		assert.NoError(t, r.stop())
	})
}
