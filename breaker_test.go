package settle

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// After three consecutive failures the breaker opens, and prefetched deliveries wait in the
// process. After each pause it runs one trial delivery, and closes when a trial succeeds.
func TestBreaker_OpensTriesAndCloses(t *testing.T) {
	var handled atomic.Int64
	var works atomic.Bool
	handler := func(_ context.Context, d *Delivery) Outcome {
		handled.Add(1)
		switch {
		case works.Load():
			return Ack()
		case d.ID == "bad":
			return DeadLetter(errTest) // a bad message does not indicate an outage
		}
		return Retry(errTest)
	}
	o := Options{Workers: 2, Breaker: Breaker{After: 3, Pause: time.Second}, NoPacing: true}
	withSubscription(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		c := f.session(1)
		for _, ids := range [][]string{{"a", "b"}, {"bad"}, {"c", "d"}} {
			c.incoming <- deliveries(ids...)
			synctest.Wait()
		}
		assert.Equal(t, StateOpen, sub.Status().State, "the dead letter reset the count of failures")
		c.incoming <- deliveries("e", "f", "g", "h", "i", "j")
		synctest.Wait()
		status := sub.Status()
		assert.Equal(t, StatePaused, status.State)
		assert.False(t, status.PauseRequested)
		assert.ErrorIs(t, status.Err, errTest)
		begun := handled.Load()
		require.LessOrEqual(t, begun, int64(7), "the other worker may already have started a handler")

		time.Sleep(time.Second) // the first trial fails
		synctest.Wait()
		assert.EqualValues(t, begun+1, handled.Load())
		assert.Equal(t, StatePaused, sub.Status().State)

		works.Store(true)
		time.Sleep(time.Second)
		synctest.Wait()
		assert.EqualValues(t, begun+1, handled.Load(), "the second pause is longer")
		time.Sleep(time.Second)
		synctest.Wait()
		assert.EqualValues(t, 11, handled.Load())
		assert.Equal(t, StateOpen, sub.Status().State)
		for _, s := range c.settlements() {
			assert.NotEqual(t, ActionRelease, s.Verdict.Action, "no delivery is released")
		}
		opens, _, _ := f.counts()
		assert.Equal(t, 1, opens)
		assert.NoError(t, r.stop())
	})
}

func TestBreaker_StopsTimerWhenRunEnds(t *testing.T) {
	o := Options{Breaker: Breaker{After: 1, Pause: time.Second}, NoPacing: true}
	withSubscription(t, Traits{}, o, func(context.Context, *Delivery) Outcome { return Retry(errTest) }, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		assert.Equal(t, StatePaused, sub.Status().State)
		assert.NoError(t, r.stop())
		assert.False(t, sub.breaker.timer.Stop(), "the timer is still running")
	})
}

// Neither a stuck handler nor a delivery past MaxAttempts, which skips the handler, prevents the
// breaker's trial.
func TestBreaker_TrialIsNotBlockedByOtherDeliveries(t *testing.T) {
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
	withSubscription(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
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
		assert.Equal(t, []string{"past its cap dead-letter", "b ack", "c ack", "fails retry"}, actions(c.settlements()))
		assert.Equal(t, StateOpen, sub.Status().State)
		assert.NoError(t, r.stop())
	})
}

// A stuck trial blocks only its worker. Another trial starts after one more pause.
func TestBreaker_StuckTrialIsFollowedByAnother(t *testing.T) {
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
	withSubscription(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, _ *Subscription) {
		f.session(1).incoming <- deliveries("a")
		time.Sleep(time.Second)
		synctest.Wait()
		f.session(1).incoming <- deliveries("hangs", "b", "c")
		synctest.Wait()
		require.EqualValues(t, 2, tries.Load())
		time.Sleep(time.Second)
		synctest.Wait()
		assert.Equal(t, []string{"a retry", "b ack", "c ack"}, actions(f.session(1).settlements()))
		assert.NoError(t, r.stop())
	})
}

// Handlers that fail because their session was lost do not open the breaker.
func TestBreaker_IgnoresFailuresFromLostSession(t *testing.T) {
	handler := func(ctx context.Context, _ *Delivery) Outcome {
		<-ctx.Done()
		return Retry(context.Cause(ctx))
	}
	o := Options{Workers: 3, Breaker: Breaker{After: 1, Pause: time.Hour}, NoPacing: true}
	withSubscription(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.session(1).incoming <- deliveries("a", "b", "c")
		synctest.Wait()
		f.notify(Notice{Kind: NoticeLost, Err: errTest})
		time.Sleep(time.Minute)
		synctest.Wait()
		assert.Equal(t, StateOpen, sub.Status().State)
		assert.NoError(t, r.stop())
	})
}

// A batch that is still filling when the breaker opens is not passed to the handler.
func TestBreaker_HoldsBackPartialBatch(t *testing.T) {
	var batches, last atomic.Int64 // the number of batches, and the size of the last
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
	withBatchRuntime(t, o, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		c := f.session(1)
		c.incoming <- deliveries("a")
		time.Sleep(o.BatchWait / 2) // so that the first batch runs while the second is filling
		c.incoming <- deliveries("b", "c", "d")
		time.Sleep(time.Minute)
		synctest.Wait()
		assert.EqualValues(t, 1, batches.Load(), "the partial batch waits")
		time.Sleep(time.Hour)
		synctest.Wait()
		assert.EqualValues(t, 2, batches.Load())
		assert.EqualValues(t, 1, last.Load(), "the trial is a single delivery")
		assert.NoError(t, r.stop())
	})
}

// An open breaker stays open when the session is lost and reopened.
func TestBreaker_StaysOpenAcrossSessions(t *testing.T) {
	var handled atomic.Int64
	handler := func(context.Context, *Delivery) Outcome {
		handled.Add(1)
		return Retry(errTest)
	}
	o := Options{Workers: 2, Breaker: Breaker{After: 1, Pause: time.Hour}, NoPacing: true}
	withSubscription(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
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
		assert.EqualValues(t, 2, handled.Load(), "only the trial delivery is handled")
		assert.NoError(t, r.stop())
	})
}

// Resume closes an open breaker immediately. Pause stays in effect after the breaker's pause ends.
func TestBreaker_IsOverriddenByPauseAndResume(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome { return Retry(errTest) }
	o := Options{Breaker: Breaker{After: 1, Pause: time.Minute}, NoPacing: true}
	withSubscription(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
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
