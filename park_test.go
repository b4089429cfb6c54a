package settle

import (
	"fmt"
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
	count, _ := (&rejectionLog{}).add("of a message that was reported for another reason", 0)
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
