package settle

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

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

// claimLoad counts the work of a subscription with 100 workers in one second of fake time.
type claimLoad struct{ handled, claims, mostClaimed int64 }

// runClaims consumes an endless queue whose claims take 0.5 ms, and 50 µs more for each row.
func runClaims(t *testing.T, handling time.Duration) (load claimLoad) {
	const workers = 100
	var handled, claims, claimed, mostClaimed atomic.Int64
	f := newFake("queue", Traits{Prefetch: workers, Receivers: 2})
	f.settle = func(context.Context, *fakeConsumer, []Settlement) {}
	f.receive = func(ctx context.Context, _ *fakeConsumer, buf []*Delivery) (int, error) {
		claims.Add(1)
		mostClaimed.Store(max(mostClaimed.Load(), claimed.Add(int64(len(buf)))))
		if !ctxtime.Sleep(ctx, 500*time.Microsecond+time.Duration(len(buf))*50*time.Microsecond) {
			return 0, ctx.Err()
		}
		return copy(buf, deliveries(make([]string, len(buf))...)), nil
	}
	withSource(t, f, Options{Workers: workers}, func(ctx context.Context, _ *Delivery) Outcome {
		ctxtime.Sleep(ctx, handling)
		handled.Add(1)
		claimed.Add(-1)
		return Ack()
	}, func(t *testing.T, _ *fakeSource, _ *running, _ *recorder) {
		ctxtime.Sleep(t.Context(), time.Second)
		load = claimLoad{handled.Load(), claims.Load(), mostClaimed.Load()}
	})
	assert.LessOrEqual(t, load.mostClaimed, int64(workers), "nothing is claimed without an idle worker")
	return load
}

func TestReceiveSize_SpreadsWorkersWithSlowHandlers(t *testing.T) {
	load := runClaims(t, 10*time.Millisecond)
	assert.Greater(t, load.handled, int64(8000), "workers that wait for one large claim handle about 7,500")
	assert.Less(t, load.claims, load.handled/5, "claims are not tiny")
}

func TestReceiveSize_DoesNotSplitClaimsForFastHandlers(t *testing.T) {
	z := newReceiveSizer(&Traits{Prefetch: 100, MaxReceive: 512}, &Registration{Workers: 100, Batch: 1})
	z.receiving.Store(int64(3 * time.Millisecond))
	z.handling.Store(int64(time.Millisecond))
	assert.Equal(t, 100, z.limit(100))
	z.handling.Store(int64(9 * time.Millisecond))
	assert.Equal(t, 25, z.limit(100))
}

// A Receive of a lost session is stuck. The next session still gets the full prefetch capacity, and
// a delivery that the stuck call returns later is reported.
func TestReceive_StuckCallDoesNotBlockNextSession(t *testing.T) {
	var until chan struct{}
	f := newFake("queue", Traits{})
	f.receive = func(ctx context.Context, c *fakeConsumer, buf []*Delivery) (int, error) {
		n, err := c.defaultReceive(ctx, buf)
		if ctx.Err() != nil && c == f.session(1) {
			<-until
			buf[0] = &Delivery{ID: "late", Attempt: 1}
			return 1, nil
		}
		return n, err
	}
	withSource(t, f, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		until = make(chan struct{})
		f.notify(Notice{Kind: NoticeLost, Err: errTest})
		time.Sleep(time.Minute)
		f.session(2).incoming <- deliveries("a")
		synctest.Wait()
		assert.Equal(t, []string{"a"}, ids(seen.results()))
		close(until)
		synctest.Wait()
		assert.Equal(t, []string{"a", "late"}, ids(seen.results()))
		assert.NoError(t, r.stop())
		assert.Zero(t, r.Subscriptions()[0].intake.inFlight)
	})
}

// A Receive that returns no delivery and no error is a bug in the source. The runtime reports it
// and backs off instead of spinning.
func TestReceive_EmptyResultBacksOff(t *testing.T) {
	f := newFake("queue", Traits{})
	var calls atomic.Int64
	f.receive = func(ctx context.Context, c *fakeConsumer, buf []*Delivery) (int, error) {
		if calls.Add(1) < 1000 {
			return 0, nil
		}
		return c.defaultReceive(ctx, buf)
	}
	withSource(t, f, Options{}, ackAll, func(t *testing.T, _ *fakeSource, _ *running, seen *recorder) {
		time.Sleep(time.Minute)
		assert.Less(t, calls.Load(), int64(100))
		assert.NotEmpty(t, seen.noticesOf(NoticeReceiveFailed))
	})
}

func TestReceive_FailureKeepsSession(t *testing.T) {
	withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		for range 5 {
			c.fail <- errTest
		}
		c.incoming <- deliveries("a")
		time.Sleep(time.Minute)
		assert.Equal(t, []string{"a ack"}, actions(c.settlements()))
		assert.Len(t, seen.noticesOf(NoticeReceiveFailed), 5)
		opens, _, closes := f.counts()
		assert.Equal(t, []int{1, 0}, []int{opens, closes})
	})
}
