package settle

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// A source violates its contract by blocking in one of its methods. Run must still return, and each
// delivery must be reported once.
func TestRun_ReturnsWhenSourceCallHangs(t *testing.T) {
	for _, call := range []string{"Open", "Receive", "Settle", "Stop", "Close"} {
		t.Run(call, func(t *testing.T) {
			var until chan struct{}
			f := newFake("queue", Traits{})
			switch call {
			case "Open":
				f.open = func(n int) error {
					if n > 1 {
						<-until
					}
					return nil
				}
			case "Receive":
				f.receive = func(ctx context.Context, c *fakeConsumer, buf []*Delivery) (int, error) {
					n, err := c.defaultReceive(ctx, buf)
					if ctx.Err() != nil {
						<-until
					}
					return n, err
				}
			case "Settle":
				f.settle = func(_ context.Context, c *fakeConsumer, batch []Settlement) {
					<-until
					c.defaultSettle(batch)
				}
			case "Stop":
				f.stopping = func(context.Context) { <-until }
			case "Close":
				f.closing = func(context.Context) { <-until }
			}
			withSource(t, f, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
				until = make(chan struct{})
				f.session(1).incoming <- deliveries("a", "b")
				synctest.Wait()
				if call == "Open" {
					f.session(1).fail <- ErrSessionLost
					time.Sleep(time.Minute)
				}
				_ = r.stopsWithin(t, time.Minute)
				close(until)
				time.Sleep(time.Minute)
				assert.ElementsMatch(t, []string{"a", "b"}, ids(seen.results()), "each delivery is reported once")
				opens, _, closes := f.counts()
				assert.Equal(t, opens, closes, "a session that opened late is closed too")
			})
		})
	}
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

// A delivery that Receive returns after the drain has ended is still reported to the observer.
func TestDrain_ReportsDeliveryReceivedAfterIt(t *testing.T) {
	f := newFake("queue", Traits{})
	f.receive = func(ctx context.Context, _ *fakeConsumer, buf []*Delivery) (int, error) {
		<-ctx.Done()
		time.Sleep(30 * time.Second)
		buf[0] = &Delivery{ID: "late", Attempt: 1}
		return 1, nil
	}
	withSource(t, f, Options{}, ackAll, func(t *testing.T, _ *fakeSource, r *running, seen *recorder) {
		_ = r.stopsWithin(t, time.Minute)
		time.Sleep(time.Minute)
		assert.Equal(t, []string{"late"}, ids(seen.results()))
	})
}

// Settle blocks until its context ends, as with an unresponsive database. The drain cancels it
// instead of waiting for Settle's own deadline, and calls Close only after Settle has returned.
func TestDrain_CancelsBlockedSettleBeforeClose(t *testing.T) {
	var inSettle, overlaps atomic.Int32
	lines := newLogLines()
	f := newFake("queue", Traits{})
	f.settle = func(ctx context.Context, _ *fakeConsumer, batch []Settlement) {
		inSettle.Add(1)
		defer inSettle.Add(-1)
		<-ctx.Done()
		for i := range batch {
			batch[i].Err = ctx.Err()
		}
	}
	f.closing = func(context.Context) { overlaps.Add(inSettle.Load()) }
	synctest.Test(t, func(t *testing.T) {
		rt := &Runtime{DrainTimeout: time.Second, Logger: lines.logger()}
		rt.Handle(f, ackAll, Options{})
		r := start(t, rt)
		synctest.Wait()
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		var drain *DrainError
		if assert.ErrorAs(t, r.stopsWithin(t, 8*time.Second), &drain) {
			assert.Equal(t, 1, drain.Unfinished)
		}
		assert.Zero(t, lines.containing("did not return"), "the source is not blamed")
		assert.Zero(t, overlaps.Load())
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
