package settle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// rejectBad returns a Settle hook that rejects each delivery whose ID starts with "bad".
func rejectBad(reason string) func(batch []Settlement) {
	return func(batch []Settlement) {
		for i := range batch {
			if strings.HasPrefix(batch[i].Delivery.ID, "bad") {
				batch[i].Err = &RefusedError{Reason: reason, Err: fmt.Errorf("message %s: %w", batch[i].Delivery.ID, errTest)}
			}
		}
	}
}

// Rejected settlements are parked, and use no prefetch capacity. Other messages keep flowing, and
// the parked ones are settled once the server accepts them.
func TestPark_DoesNotBlockOtherDeliveries(t *testing.T) {
	withRuntime(t, Traits{}, Options{Workers: 2, Prefetch: 4}, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		c := f.session(1)
		c.onSettle(rejectBad(`constraint "c"`))
		for i := range 100 {
			c.incoming <- deliveries("bad" + strconv.Itoa(i))
		}
		synctest.Wait()
		for i := range 100 {
			c.incoming <- deliveries("good" + strconv.Itoa(i))
		}
		synctest.Wait()
		assert.Len(t, c.settlements(), 100, "the good messages are settled immediately")
		assert.Equal(t, 100, r.Status()[0].Parked)
		assert.Zero(t, r.Status()[0].Held)
		assert.Empty(t, seen.noticesOf(NoticeHoldsFull))

		time.Sleep(time.Hour)
		before := len(c.settleCalls())
		time.Sleep(time.Hour)
		assert.Less(t, len(c.settleCalls())-before, 100*30, "the backoff has grown to minutes")
		assert.Len(t, seen.got, 200, "no handler runs again")

		c.onSettle(nil)
		time.Sleep(maxParkBackoff)
		assert.Len(t, c.settlements(), 200)
		assert.Zero(t, r.Status()[0].Parked)
		assert.NoError(t, r.stop())
	})
}

func TestPark_LogsEachReasonOncePerMinute(t *testing.T) {
	withLog(t, Options{}, ackAll, nil, func(t *testing.T, f *fakeSource, _ *running, lines *logLines) {
		c := f.session(1)
		c.onSettle(rejectBad(`constraint "c"`))
		for i := range 1000 {
			c.incoming <- deliveries("bad" + strconv.Itoa(i))
			time.Sleep(10 * time.Millisecond)
		}
		assert.Equal(t, 1, lines.containing("server rejected"), "1,000 rejections are logged once")
		time.Sleep(10 * time.Minute)
		assert.InDelta(t, 8, lines.containing("server rejected"), 3, "again once a minute at most")
		assert.Zero(t, lines.containing("settle failed"))
		before := lines.containing("server rejected")
		c.onSettle(rejectBad("another"))
		time.Sleep(time.Second * 59)
		assert.LessOrEqual(t, lines.containing("server rejected"), before+2)
	})
}

func TestPark_NoticeHasReasonCountAndID(t *testing.T) {
	withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		c.onSettle(rejectBad(`constraint "c"`))
		c.incoming <- deliveries("bad1", "bad2", "bad3")
		time.Sleep(10 * time.Minute)
		notices := seen.noticesOf(NoticeRefused)
		require.NotEmpty(t, notices)
		assert.Equal(t, "bad1", notices[0].Delivery.ID)
		assert.Equal(t, 3, notices[len(notices)-1].Count, "each message counts once, however often it is tried")
		var why *RefusedError
		require.ErrorAs(t, notices[0].Err, &why)

		f.notify(Notice{Kind: NoticeRefused, ID: "row 7", Err: &RefusedError{Reason: "a trigger"}})
		last := seen.noticesOf(NoticeRefused)
		assert.Equal(t, "row 7", last[len(last)-1].ID, "a source can report a rejection itself")
	})
}

// Reasons can contain ids, so only maxReasons are tracked. The rest share one counter.
func TestRejectionLog_BoundsReasons(t *testing.T) {
	var r rejectionLog
	for i := range 10 * maxReasons {
		r.add(strconv.Itoa(i), 1)
	}
	count, _ := (&rejectionLog{}).add("of a message that was told for another reason", 0)
	assert.Equal(t, 1, count)
	count, report := r.add("another", 1)
	assert.Equal(t, 9*maxReasons+1, count)
	assert.False(t, report)
}

// Above MaxParked, rejected deliveries count against MaxHeld and then against the prefetch, so
// receiving stops. A notice reports that the limit was reached.
func TestPark_IsBoundedByMaxParked(t *testing.T) {
	withRuntime(t, Traits{MaxHeld: 5}, Options{Prefetch: 10, MaxParked: 20}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		c.onSettle(rejectBad("a right"))
		for i := range 50 {
			c.incoming <- deliveries("bad" + strconv.Itoa(i))
			synctest.Wait()
		}
		time.Sleep(time.Hour)
		assert.InDelta(t, 35, len(seen.got), 1, "20 parked, 5 held and 10 that use the prefetch")
		full := seen.noticesOf(NoticeParkedFull)
		require.NotEmpty(t, full)
		assert.Equal(t, 21, full[0].Count)
	})
}

// The notice is sent when the limit is first exceeded, and not on each retry of a settlement.
func TestPark_FullNoticeIsSentOnce(t *testing.T) {
	for kind, err := range map[NoticeKind]error{NoticeParkedFull: &RefusedError{Reason: "a right"}, NoticeHoldsFull: errTest} {
		t.Run(kind.String(), func(t *testing.T) {
			withRuntime(t, Traits{MaxHeld: 20}, Options{Prefetch: 30, MaxParked: 20}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
				c := f.session(1)
				c.onSettle(failWith(err))
				for i := range 21 {
					c.incoming <- deliveries("bad" + strconv.Itoa(i))
				}
				time.Sleep(sized(10*time.Minute, time.Hour))
				assert.Equal(t, 1, len(seen.noticesOf(kind)))
			})
		})
	}
}

// A deferred message is redelivered as a new delivery, but counts as one rejected message.
func TestPark_CountsRedeliveredMessageOnce(t *testing.T) {
	withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		c.onSettle(failWith(&RefusedError{Reason: "a trigger", PutOff: true}))
		for range 10 {
			c.incoming <- deliveries("a")
			f.notify(Notice{Kind: NoticeRefused, ID: "row 7", Err: &RefusedError{Reason: "a trigger"}})
			time.Sleep(time.Minute)
		}
		c.incoming <- deliveries("b")
		time.Sleep(time.Minute)
		c.incoming <- deliveries("b")
		synctest.Wait()
		notices := seen.noticesOf(NoticeRefused)
		assert.Equal(t, 3, notices[len(notices)-1].Count, "a, b and row 7")
	})
}

// A rejected message is counted even if its first settlement failed because of an outage.
func TestPark_CountsRejectionAfterOutage(t *testing.T) {
	withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		c.onSettle(failWith(errTest))
		c.incoming <- deliveries("bad1", "bad2", "bad3")
		synctest.Wait()
		c.onSettle(rejectBad("a trigger"))
		time.Sleep(10 * time.Minute)
		notices := seen.noticesOf(NoticeRefused)
		require.NotEmpty(t, notices)
		assert.Equal(t, 3, notices[len(notices)-1].Count)
	})
}

func TestPark_DoesNotBlockLane(t *testing.T) {
	o := Options{Lane: func(*Delivery) string { return "one" }}
	withRuntime(t, Traits{}, o, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		c := f.session(1)
		c.onSettle(rejectBad("a trigger"))
		c.incoming <- deliveries("bad", "good")
		synctest.Wait()
		assert.Equal(t, []string{"good ack"}, actions(c.settlements()))
	})
}

// With PutOff, the source has deferred the message itself, so the runtime neither parks nor retries
// it.
func TestPark_SkipsDeliveryThatSourceDeferred(t *testing.T) {
	withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		c := f.session(1)
		c.onSettle(failWith(&RefusedError{Reason: "a trigger", PutOff: true}))
		c.incoming <- deliveries("a")
		time.Sleep(time.Hour)
		assert.Len(t, c.settleCalls(), 1)
		require.Len(t, seen.results(), 1)
		assert.True(t, IsRefused(seen.results()[0].Err))
		assert.Len(t, seen.noticesOf(NoticeRefused), 1)
		assert.Zero(t, r.Status()[0].Parked)
	})
}

// A drain tries each parked settlement once more, and then releases the delivery without waiting.
func TestDrain_ReleasesParkedDeliveries(t *testing.T) {
	for name, takesRelease := range map[string]bool{"the server takes that": true, "not even that": false} {
		t.Run(name, func(t *testing.T) {
			withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
				c := f.session(1)
				c.onSettle(func(batch []Settlement) {
					for i := range batch {
						if batch[i].Verdict.Action != ActionRelease || !takesRelease {
							batch[i].Err = &RefusedError{Reason: "a trigger"}
						}
					}
				})
				c.incoming <- deliveries("a", "b")
				time.Sleep(time.Hour)
				assert.NoError(t, r.stopsWithin(t, time.Millisecond))
				assert.Len(t, seen.results(), 2)
				if takesRelease {
					assert.ElementsMatch(t, []string{"a release", "b release"}, actions(c.settlements()))
				}
			})
		})
	}
}

func TestPark_ParksWholeGroupTogether(t *testing.T) {
	withRuntime(t, Traits{Whole: true}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		c := f.session(1)
		c.onSettle(failWith(&RefusedError{Reason: "a trigger"}))
		c.incoming <- deliveries("a", "b", "c")
		time.Sleep(time.Hour)
		c.onSettle(nil)
		time.Sleep(maxParkBackoff)
		calls := c.settleCalls()
		assert.Len(t, calls[len(calls)-1], 3)
		assert.Len(t, c.settlements(), 3)
	})
}

// A message that is retried without a delay or an effective attempt limit is slowed down to about
// one attempt in 10 s. turns counts the attempts in one hour.
func TestRetry_IsPacedWithoutAttemptLimit(t *testing.T) {
	retry := func(context.Context, *Delivery) Outcome { return Retry(errTest) }
	counts := false
	most := sized(1000, 5000)
	turns := func(o Options, traits Traits) (n int) {
		withRuntime(t, traits, o, retry, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
			c := f.session(1)
			next := make(chan struct{}, 1)
			next <- struct{}{}
			c.onSettle(func(batch []Settlement) {
				if batch[0].Verdict.Delay > 0 {
					time.AfterFunc(batch[0].Verdict.Delay, func() { next <- struct{}{} })
				} else {
					next <- struct{}{}
				}
			})
			for end := time.After(time.Hour); n < most; n++ { // redeliver the message after each retry
				select {
				case <-next:
					ds := deliveries("a")
					if counts {
						ds[0].Attempt = n + 1
					}
					c.incoming <- ds
				case <-end:
					_ = r.stop()
					return
				}
			}
			_ = r.stop()
		})
		return n
	}
	for name, traits := range map[string]Traits{"held": {}, "by the source": {Delay: DelayBySource}, "no delay": {Delay: NoDelay}} {
		t.Run(name, func(t *testing.T) {
			assert.InDelta(t, 3600/10, turns(Options{}, traits), 30)
		})
	}
	assert.Equal(t, most, turns(Options{NoPacing: true}, Traits{}))
	capped := Options{MaxAttempts: 10_000, DeadLetter: "dead"}
	assert.InDelta(t, 3600/10, turns(capped, Traits{}), 30, "the broker does not count attempts, so MaxAttempts is never reached")
	counts = true
	assert.Equal(t, most, turns(capped, Traits{}), "no pacing is needed when MaxAttempts will end the retries")
}

func TestRetryHistory_IsBoundedAndKeepsFrequentMessages(t *testing.T) {
	var r retryHistory
	d := &Delivery{ID: "a"}
	for i := range 10 * maxHistory {
		r.update(&Delivery{ID: strconv.Itoa(i)}, func(o *historyEntry) { o.retries++ })
		if i%100 == 0 {
			r.update(d, func(o *historyEntry) { o.retries++ })
		}
	}
	assert.LessOrEqual(t, len(r.current)+len(r.previous), 2*maxHistory)
	assert.InDelta(t, maxHistory/10, r.get(d).retries, 1, "a frequently retried message is kept")
	r.forget(d)
	assert.Zero(t, r.get(d))
}

// An entry for a message that finished in another process expires, so that acks stop paying for a
// lookup.
func TestRetryHistory_Expires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r retryHistory
		retried := &Delivery{ID: "a"}
		acked := &Delivery{ID: "b"}
		r.update(retried, func(o *historyEntry) { o.retries++ })
		time.Sleep(historyTTL)
		r.forget(acked)
		assert.Equal(t, 1, r.get(retried).retries)
		time.Sleep(time.Second)
		r.forget(acked)
		assert.False(t, r.used.Load())
		assert.Zero(t, r.get(retried))
	})
}

// With MaxAttempts, the ack of a first attempt skips the history. Most acks are first attempts, and
// the history of a busy queue is rarely empty.
func TestRetryHistory_IsSkippedForFirstAttempt(t *testing.T) {
	withRuntime(t, Traits{}, Options{MaxAttempts: 3, DeadLetter: "dead"}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		remembered := &r.Subscriptions()[0].history
		for attempt, left := range map[int]int{1: 1, 2: 0} {
			ds := deliveries(strconv.Itoa(attempt))
			ds[0].Attempt = attempt
			remembered.update(ds[0], func(o *historyEntry) { o.retries++ })
			f.session(1).incoming <- ds
			synctest.Wait()
			assert.Equal(t, left, remembered.get(ds[0]).retries, "attempt %d", attempt)
		}
	})
}

// Acks compute the key of a message, so its cost must not grow with the size of the body.
func TestMessageKey_DoesNotHashWholeBody(t *testing.T) {
	body := bytes.Repeat([]byte("x"), 1<<20)
	other := slices.Clone(body)
	other[len(other)-1] = 'y'
	assert.Equal(t, messageKey(&Delivery{Body: body}), messageKey(&Delivery{Body: other}))
	assert.NotEqual(t, messageKey(&Delivery{Body: body}), messageKey(&Delivery{Body: body[1:]}))
	assert.NotEqual(t, messageKey(&Delivery{ID: "a", Body: body}), messageKey(&Delivery{ID: "b", Body: body}))
}

// A message exceeds MaxAttempts because its settlements failed. The dead letter's cause includes
// the settlement error.
func TestDeadLetter_PastMaxAttemptsHasLastSettleError(t *testing.T) {
	o := Options{MaxAttempts: 2, DeadLetter: "dead"}
	withRuntime(t, Traits{}, o, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		c := f.session(1)
		c.onSettle(failWith(fmt.Errorf("the server ended the transaction: %w", ErrLeaseLost)))
		c.incoming <- deliveries("a")
		synctest.Wait()
		c.onSettle(nil)
		late := deliveries("a")
		late[0].Attempt = 3
		c.incoming <- late
		synctest.Wait()
		require.Len(t, c.settlements(), 1)
		cause := c.settlements()[0].Verdict.Cause
		assert.ErrorIs(t, cause, ErrTooManyAttempts)
		assert.ErrorContains(t, cause, "the server ended the transaction")
	})
}

func TestIsFatalConfigError(t *testing.T) {
	mayPass := &ConfigError{MayPass: true}
	for _, c := range []struct {
		err  error
		want bool
	}{
		{nil, false},
		{errTest, false},
		{errGone, true},
		{mayPass, false},
		{errors.Join(mayPass, fmt.Errorf("and: %w", errGone)), true},
		{errors.Join(errTest, mayPass), false},
	} {
		assert.Equal(t, c.want, isFatalConfigError(c.err), c.err)
	}
}
