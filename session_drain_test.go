package settle

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDrain_ReleasesPrefetchedDeliveries(t *testing.T) {
	var release chan struct{}
	handler := func(_ context.Context, d *Delivery) Outcome {
		if d.ID == "waits" {
			return RetryAfter(5*time.Second, errTest) // within the drain
		}
		if d.ID == "waits long" {
			return RetryAfter(time.Hour, errTest)
		}
		<-release
		return Ack()
	}
	withRuntime(t, Traits{}, Options{Workers: 1}, handler, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		release = make(chan struct{})
		c := f.session(1)
		c.incoming <- deliveries("waits", "waits long", "works", "queued 1", "queued 2")
		synctest.Wait()
		r.cancel()
		synctest.Wait()
		assert.Equal(t, []string{"queued 1 release", "queued 2 release", "waits long retry"}, actions(c.settlements()), "these are settled as soon as the drain starts")
		assert.Len(t, seen.noticesOf(NoticeHoldsLost), 1)
		time.Sleep(5 * time.Second)
		synctest.Wait()
		assert.Equal(t, "waits retry", actions(c.settlements())[3], "the drain waits for a delay that ends before its deadline")
		close(release)
		assert.NoError(t, r.wait())
		assert.Equal(t, "works ack", actions(c.settlements())[4])
		assert.Len(t, seen.noticesOf(NoticeDrained), 1)
	})
}

// The handler returns only when the drain deadline cancels its context. An ack or a dead letter is
// applied. A failure is attributed to the drain, and the message is released.
func TestDrain_OutcomeAfterDeadline(t *testing.T) {
	for _, c := range []struct {
		name    string
		outcome Outcome
		want    Action
	}{
		{"an ack counts", Ack(), ActionAck},
		{"a dead letter counts", DeadLetter(errTest), ActionDeadLetter},
		{"a retry is the drain's doing", Retry(errTest), ActionRelease},
		{"nothing decided is the drain's doing", Outcome{}, ActionRelease},
	} {
		t.Run(c.name, func(t *testing.T) {
			handler := func(ctx context.Context, _ *Delivery) Outcome {
				<-ctx.Done()
				return c.outcome
			}
			withRuntime(t, Traits{}, Options{MaxAttempts: 2, DeadLetter: "dead"}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
				last := deliveries("a")
				last[0].Attempt = 2
				f.session(1).incoming <- last
				synctest.Wait()
				begin := time.Now()
				assert.NoError(t, r.stop())
				assert.Equal(t, 10*time.Second, time.Since(begin))
				done := f.session(1).settlements()
				require.Len(t, done, 1)
				assert.Equal(t, c.want, done[0].Verdict.Action)
			})
		})
	}
}

func TestDrain_ReleasesDeliveriesOfStuckHandlers(t *testing.T) {
	var hang chan struct{}
	handler := func(context.Context, *Delivery) Outcome {
		<-hang
		return Ack()
	}
	withRuntime(t, Traits{}, Options{Workers: 2}, handler, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		hang = make(chan struct{})
		f.session(1).incoming <- deliveries("a", "b", "c")
		synctest.Wait()
		err := r.stop()
		var drain *DrainError
		require.ErrorAs(t, err, &drain)
		assert.Equal(t, 2, drain.Unfinished)
		want := []string{"c release", "a release", "b release"}
		assert.ElementsMatch(t, want, actions(f.session(1).settlements()))
		close(hang)
		synctest.Wait()
		assert.ElementsMatch(t, want, actions(f.session(1).settlements()), "late outcomes are ignored")
		assert.Len(t, seen.results(), 3)
	})
}

// A handler that is stuck past Options.Timeout when the drain ends has failed its attempt. If the
// message were released instead, it could hang every later process without reaching MaxAttempts.
func TestDrain_CountsAttemptOfTimedOutHandler(t *testing.T) {
	for _, c := range []struct {
		name    string
		timeout time.Duration
		want    []string
	}{
		{"its time is over", time.Second, []string{"first dead-letter", "second retry"}},
		{"its time ends with the drain", 10*time.Second + cancelGrace/2, []string{"first release", "second release"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			var hang chan struct{}
			test := func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
				hang = make(chan struct{})
				ds := deliveries("first", "second")
				ds[0].Attempt = 2
				f.session(1).incoming <- ds
				synctest.Wait()
				var drain *DrainError
				require.ErrorAs(t, r.stop(), &drain)
				done := f.session(1).settlements()
				assert.ElementsMatch(t, c.want, actions(done))
				if done[0].Verdict.Action != ActionRelease {
					assert.ErrorIs(t, done[0].Verdict.Cause, ErrTimeout)
				}
				close(hang)
			}
			o := Options{Timeout: c.timeout, MaxAttempts: 2, DeadLetter: "dead"}
			o.Workers = 2
			withRuntime(t, Traits{}, o, func(context.Context, *Delivery) Outcome { <-hang; return Ack() }, test)
			o.Workers = 1
			o.BatchSize = 2
			withBatchRuntime(t, o, func(context.Context, []*Delivery) []Outcome { <-hang; return nil }, test)
		})
	}
}

// Every settlement fails throughout the drain. Run returns, and reports the unsettled delivery.
func TestDrain_ReportsUnsettledWhenBrokerIsUnavailable(t *testing.T) {
	withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		c := f.session(1)
		c.onSettle(failWith(errTest))
		c.incoming <- deliveries("a")
		synctest.Wait()
		err := r.stop()
		var drain *DrainError
		require.ErrorAs(t, err, &drain)
		assert.Equal(t, 1, drain.Unfinished)
		require.Len(t, seen.results(), 1)
		assert.ErrorIs(t, seen.results()[0].Err, errTest)
		for _, call := range c.settleCalls() {
			assert.Equal(t, ActionAck, call[0].Verdict.Action, "a failed ack is retried as an ack")
		}
	})
}

func TestDrain_EndsWhenSettleReportsSessionLoss(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome { return RetryAfter(9*time.Second, errTest) }
	withRuntime(t, Traits{}, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		// The receivers have stopped, so only a settlement can detect the loss.
		r.cancel()
		synctest.Wait()
		c := f.session(1)
		c.onSettle(func(batch []Settlement) { batch[0].Err = ErrSessionLost })
		assert.NoError(t, r.wait())
		require.Len(t, seen.results(), 1)
		assert.ErrorIs(t, seen.results()[0].Err, ErrSessionLost)
	})
}

// Stop must precede the release of prefetched messages. Otherwise the broker would redeliver them
// to this process, which costs an attempt on some brokers.
func TestDrain_StopsSourceBeforeReleasing(t *testing.T) {
	var release chan struct{}
	handler := func(context.Context, *Delivery) Outcome { <-release; return Ack() }
	f := newFake("queue", Traits{})
	var before, handled int
	f.stopping = func(context.Context) {
		before = len(f.session(1).settleCalls())
		close(release) // the freed worker must not start a prefetched delivery
		synctest.Wait()
		for _, s := range f.session(1).settlements() {
			if s.Verdict.Action == ActionAck {
				handled++
			}
		}
	}
	withSource(t, f, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		release = make(chan struct{})
		f.session(1).incoming <- deliveries("a", "b", "c")
		synctest.Wait()
		assert.NoError(t, r.stop())
		assert.Zero(t, before, "nothing is released before Stop")
		assert.Equal(t, 1, handled)
		assert.ElementsMatch(t, []string{"a ack", "b release", "c release"}, actions(f.session(1).settlements()))
	})
}

// A handler from a lost session is still stuck when the next session drains. The new session
// settles only its own delivery, and Run returns on time.
func TestDrain_SettlesEachDeliveryOnItsOwnSession(t *testing.T) {
	var hang chan struct{}
	handler := func(_ context.Context, d *Delivery) Outcome {
		switch d.ID {
		case "hangs":
			<-hang
		case "new":
			time.Sleep(5 * time.Second)
		}
		return Ack()
	}
	lane := func(d *Delivery) string {
		if d.ID == "new" {
			return "new"
		}
		return "old"
	}
	withRuntime(t, Traits{}, Options{Workers: 2, Lane: lane}, handler, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		hang = make(chan struct{})
		f.session(1).incoming <- deliveries("hangs", "waits")
		synctest.Wait()
		f.session(1).fail <- ErrSessionLost
		time.Sleep(time.Second)
		second := f.session(2)
		require.NotNil(t, second)
		second.incoming <- deliveries("new")
		synctest.Wait()
		_ = r.stopsWithin(t, 15*time.Second) // DrainTimeout is 10 s
		assert.Equal(t, []string{"new ack"}, actions(second.settlements()))
		require.Len(t, second.settleCalls(), 1)
		assert.Empty(t, f.session(1).settleCalls())
		close(hang)
		synctest.Wait()
		assert.ElementsMatch(t, []string{"hangs", "waits", "new"}, ids(seen.results()))
	})
}

func TestDrain_SkipsNewDelayThatOutlastsDeadline(t *testing.T) {
	var release chan struct{}
	handler := func(context.Context, *Delivery) Outcome {
		<-release
		return RetryAfter(time.Hour, errTest)
	}
	withRuntime(t, Traits{}, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		release = make(chan struct{})
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		r.cancel()
		synctest.Wait()
		begin := time.Now()
		close(release)
		assert.NoError(t, r.wait())
		assert.Less(t, time.Since(begin), time.Second)
		assert.Equal(t, []string{"a retry"}, actions(f.session(1).settlements()), "the attempt counts, and the retry is early")
		assert.Len(t, seen.noticesOf(NoticeHoldsLost), 1)
	})
}

// A delivery whose handler is stuck and whose release also fails counts as one in DrainError.
func TestDrain_CountsEachUnfinishedDeliveryOnce(t *testing.T) {
	var hang chan struct{}
	handler := func(context.Context, *Delivery) Outcome { <-hang; return Ack() }
	withRuntime(t, Traits{}, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		hang = make(chan struct{})
		f.session(1).onSettle(failWith(errTest))
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		var drain *DrainError
		require.ErrorAs(t, r.stop(), &drain)
		assert.Equal(t, 1, drain.Unfinished)
		close(hang)
	})
}

// Receive reports a lost session just as the drain cancels it. Nothing can be settled any more, so
// the drain neither waits for held retries nor calls Stop.
func TestDrain_EndsWhenReceiveReportsSessionLoss(t *testing.T) {
	f := newFake("queue", Traits{})
	f.receive = func(ctx context.Context, c *fakeConsumer, buf []*Delivery) (int, error) {
		n, err := c.defaultReceive(ctx, buf)
		if ctx.Err() != nil {
			return n, fmt.Errorf("cut off: %w", ErrSessionLost)
		}
		return n, err
	}
	var cause error
	handler := func(ctx context.Context, d *Delivery) Outcome {
		if d.ID == "held" {
			return RetryAfter(9*time.Second, errTest)
		}
		<-ctx.Done()
		cause = context.Cause(ctx)
		return Ack()
	}
	withSource(t, f, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		f.session(1).incoming <- deliveries("held", "works")
		synctest.Wait()
		begin := time.Now()
		_ = r.stop()
		assert.Less(t, time.Since(begin), time.Second)
		assert.ErrorIs(t, cause, ErrSessionLost)
		_, stops, closes := f.counts()
		assert.Equal(t, []int{0, 1}, []int{stops, closes})
	})
}

// The queue is deleted while a handler is stuck. The observer still gets exactly one result for
// each delivery, including the prefetched ones.
func TestDrain_ReportsEachDeliveryOfFailedSource(t *testing.T) {
	for name, lane := range map[string]func(*Delivery) string{"intake": nil, "lane": func(*Delivery) string { return "one" }} {
		t.Run("one waits in its "+name, func(t *testing.T) {
			var hang chan struct{}
			handler := func(context.Context, *Delivery) Outcome { <-hang; return Ack() }
			withRuntime(t, Traits{}, Options{Lane: lane}, handler, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
				hang = make(chan struct{})
				f.session(1).incoming <- deliveries("a", "b", "c")
				synctest.Wait()
				f.onOpen(func(int) error { return errGone })
				f.session(1).fail <- errGone
				time.Sleep(time.Minute)
				var left *DrainError
				assert.ErrorAs(t, r.stopsWithin(t, 15*time.Second), &left)
				assert.ElementsMatch(t, []string{"a", "b", "c"}, ids(seen.results()))
				close(hang)
				synctest.Wait()
				assert.Len(t, seen.results(), 3)
			})
		})
	}
}

func TestDrain_SendsNoticeWhileSourceIsUnavailable(t *testing.T) {
	withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		f.onOpen(func(int) error { return errTest })
		f.session(1).fail <- ErrSessionLost
		time.Sleep(time.Minute)
		assert.NoError(t, r.stop())
		assert.Len(t, seen.noticesOf(NoticeDrained), 1)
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
