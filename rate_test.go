package settle

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestRate(t *testing.T) {
	var at []time.Duration
	var begin time.Time
	handler := func(context.Context, *Delivery) Outcome {
		at = append(at, time.Since(begin))
		return Ack()
	}
	withSubscription(t, Traits{}, Options{Rate: Rate{PerSecond: 10, Burst: 2}}, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		time.Sleep(time.Hour) // idle time accumulates at most Burst tokens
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
		assert.Equal(t, []time.Duration{0, 0, 0, 100 * ms, 200 * ms}, at, "one token was reserved while the queue was empty, plus Burst")
		assert.NoError(t, r.stop())
	})
}

// Failed Receive calls use no tokens of the rate limit.
func TestRate_FailedReceivesUseNoTokens(t *testing.T) {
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

// If each Receive forms one batch, a low rate spaces the batches out instead of shrinking them.
func TestRate_KeepsBatchesFull(t *testing.T) {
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
		assert.Equal(t, map[time.Duration]int{0: 200, 10 * time.Second: 100}, got, "one batch was reserved while the queue was empty")
		assert.NoError(t, r.stop())
	})
}

// With an endless backlog, the subscription handles Burst messages and then follows the rate.
func TestRate_LimitsBurst(t *testing.T) {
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

// A low rate lowers the default prefetch, so that prefetched messages do not wait until the broker
// times them out.
func TestRate_LowRateReducesPrefetch(t *testing.T) {
	for perSecond, prefetch := range map[float64]int{0: 32, 0.1: 32, 0.01: 6, 0.001: 4} {
		o := Options{Workers: 4, Rate: Rate{PerSecond: perSecond}}
		assert.Equal(t, prefetch, o.registration(false, discard).Prefetch, perSecond)
	}
}
