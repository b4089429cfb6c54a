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

// refusing is a script by which the server refuses what has to do with bad messages.
func refusing(reason string) func(batch []Settlement) {
	return func(batch []Settlement) {
		for i := range batch {
			if strings.HasPrefix(batch[i].Delivery.ID, "bad") {
				batch[i].Err = &RefusedError{Reason: reason, Err: fmt.Errorf("message %s: %w", batch[i].Delivery.ID, errTest)}
			}
		}
	}
}

// What the server refuses is parked: it takes no place of others, however much of it there is and
// however small the prefetch, and it is settled when the server takes it.
func TestWhatIsRefusedIsInNobodysWay(t *testing.T) {
	bubble(t, Traits{}, Options{Workers: 2, Prefetch: 4}, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		c := f.session(1)
		c.scripted(refusing(`constraint "c"`))
		for i := range 100 {
			c.incoming <- deliveries("bad" + strconv.Itoa(i))
		}
		synctest.Wait()
		for i := range 100 {
			c.incoming <- deliveries("good" + strconv.Itoa(i))
		}
		synctest.Wait()
		assert.Len(t, c.done(), 100, "the good ones do not wait for a moment")
		assert.Equal(t, 100, r.Status()[0].Parked)
		assert.Zero(t, r.Status()[0].Held)
		assert.Empty(t, seen.noticed(NoticeHoldsFull))

		time.Sleep(time.Hour)
		before := len(c.asked())
		time.Sleep(time.Hour)
		assert.Less(t, len(c.asked())-before, 100*30, "the pauses have grown to minutes")
		assert.Len(t, seen.got, 200, "no handler runs again")

		c.scripted(nil)
		time.Sleep(maxParkBackoff)
		assert.Len(t, c.done(), 200)
		assert.Zero(t, r.Status()[0].Parked)
		assert.NoError(t, r.stop())
	})
}

func TestARefusalIsToldOnceAReasonAndMinute(t *testing.T) {
	logBubble(t, Options{}, ackAll, nil, func(t *testing.T, f *fakeSource, _ *running, lines *logLines) {
		c := f.session(1)
		c.scripted(refusing(`constraint "c"`))
		for i := range 1000 {
			c.incoming <- deliveries("bad" + strconv.Itoa(i))
			time.Sleep(10 * time.Millisecond)
		}
		assert.Equal(t, 1, lines.containing("server rejected"), "the thousandth says no more than the first")
		time.Sleep(10 * time.Minute)
		assert.InDelta(t, 8, lines.containing("server rejected"), 3, "again once a minute at most")
		assert.Zero(t, lines.containing("settle failed"))
		before := lines.containing("server rejected")
		c.scripted(refusing("another"))
		time.Sleep(time.Second * 59)
		assert.LessOrEqual(t, lines.containing("server rejected"), before+2)
	})
}

func TestANoticeOfRefusalsHasReasonCountAndIdentity(t *testing.T) {
	bubble(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		c.scripted(refusing(`constraint "c"`))
		c.incoming <- deliveries("bad1", "bad2", "bad3")
		time.Sleep(10 * time.Minute)
		told := seen.noticed(NoticeRefused)
		require.NotEmpty(t, told)
		assert.Equal(t, "bad1", told[0].Delivery.ID)
		assert.Equal(t, 3, told[len(told)-1].Count, "each message counts once, however often it is tried")
		var why *RefusedError
		require.ErrorAs(t, told[0].Err, &why)

		f.notify(Notice{Kind: NoticeRefused, ID: "row 7", Err: &RefusedError{Reason: "a trigger"}})
		last := seen.noticed(NoticeRefused)
		assert.Equal(t, "row 7", last[len(last)-1].ID, "a source tells in the same way")
	})
}

// Reasons without end, such as texts with ids in them, do not grow without end.
func TestReasonsAreBounded(t *testing.T) {
	var r rejectionLog
	for i := range 10 * maxReasons {
		r.add(strconv.Itoa(i), 1)
	}
	count, _ := (&rejectionLog{}).add("of a message that was told for another reason", 0)
	assert.Equal(t, 1, count)
	count, tell := r.add("another", 1)
	assert.Equal(t, 9*maxReasons+1, count)
	assert.False(t, tell)
}

// Beyond MaxParked what is refused takes the place of holds, and so at last of new deliveries; that is told.
func TestParkingIsBounded(t *testing.T) {
	bubble(t, Traits{MaxHeld: 5}, Options{Prefetch: 10, MaxParked: 20}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		c.scripted(refusing("a right"))
		for i := range 50 {
			c.incoming <- deliveries("bad" + strconv.Itoa(i))
			synctest.Wait()
		}
		time.Sleep(time.Hour)
		assert.InDelta(t, 35, len(seen.got), 1, "20 parked, 5 held, 10 in the place of new ones")
		full := seen.noticed(NoticeParkedFull)
		require.NotEmpty(t, full)
		assert.Equal(t, 21, full[0].Count)
	})
}

// That there are too many is told when it comes to that, and not each time that one of them is tried again.
func TestWhatIsFullIsToldOnce(t *testing.T) {
	for kind, err := range map[NoticeKind]error{NoticeParkedFull: &RefusedError{Reason: "a right"}, NoticeHoldsFull: errTest} {
		t.Run(kind.String(), func(t *testing.T) {
			bubble(t, Traits{MaxHeld: 20}, Options{Prefetch: 30, MaxParked: 20}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
				c := f.session(1)
				c.scripted(failing(err))
				for i := range 21 {
					c.incoming <- deliveries("bad" + strconv.Itoa(i))
				}
				time.Sleep(sized(10*time.Minute, time.Hour))
				assert.Equal(t, 1, len(seen.noticed(kind)))
			})
		})
	}
}

// A message that is put off comes again as another delivery, and is still one.
func TestARefusedMessageCountsOnce(t *testing.T) {
	bubble(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		c.scripted(failing(&RefusedError{Reason: "a trigger", PutOff: true}))
		for range 10 {
			c.incoming <- deliveries("a")
			f.notify(Notice{Kind: NoticeRefused, ID: "row 7", Err: &RefusedError{Reason: "a trigger"}})
			time.Sleep(time.Minute)
		}
		c.incoming <- deliveries("b")
		time.Sleep(time.Minute)
		c.incoming <- deliveries("b")
		synctest.Wait()
		told := seen.noticed(NoticeRefused)
		assert.Equal(t, 3, told[len(told)-1].Count, "a, b and row 7")
	})
}

// What is refused counts, also if the server was away when it was tried first.
func TestARefusalBehindAnOutageCounts(t *testing.T) {
	bubble(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		c.scripted(failing(errTest))
		c.incoming <- deliveries("bad1", "bad2", "bad3")
		synctest.Wait()
		c.scripted(refusing("a trigger"))
		time.Sleep(10 * time.Minute)
		told := seen.noticed(NoticeRefused)
		require.NotEmpty(t, told)
		assert.Equal(t, 3, told[len(told)-1].Count)
	})
}

// A lane does not wait for what the server refuses.
func TestALaneGoesOnBesideWhatIsRefused(t *testing.T) {
	o := Options{Lane: func(*Delivery) string { return "one" }}
	bubble(t, Traits{}, o, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		c := f.session(1)
		c.scripted(refusing("a trigger"))
		c.incoming <- deliveries("bad", "good")
		synctest.Wait()
		assert.Equal(t, []string{"good ack"}, actions(c.done()))
	})
}

// What a source has put off is its own again.
func TestWhatIsPutOffHasEnded(t *testing.T) {
	bubble(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		c := f.session(1)
		c.scripted(failing(&RefusedError{Reason: "a trigger", PutOff: true}))
		c.incoming <- deliveries("a")
		time.Sleep(time.Hour)
		assert.Len(t, c.asked(), 1)
		require.Len(t, seen.ended(), 1)
		assert.True(t, IsRefused(seen.ended()[0].Err))
		assert.Len(t, seen.noticed(NoticeRefused), 1)
		assert.Zero(t, r.Status()[0].Parked)
	})
}

// A drain tries what is parked once more, and then gives it back; it does not wait for it.
func TestADrainGivesBackWhatIsParked(t *testing.T) {
	for name, takesRelease := range map[string]bool{"the server takes that": true, "not even that": false} {
		t.Run(name, func(t *testing.T) {
			bubble(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
				c := f.session(1)
				c.scripted(func(batch []Settlement) {
					for i := range batch {
						if batch[i].Verdict.Action != ActionRelease || !takesRelease {
							batch[i].Err = &RefusedError{Reason: "a trigger"}
						}
					}
				})
				c.incoming <- deliveries("a", "b")
				time.Sleep(time.Hour)
				assert.NoError(t, r.stopsWithin(t, time.Millisecond))
				assert.Len(t, seen.ended(), 2)
				if takesRelease {
					assert.ElementsMatch(t, []string{"a release", "b release"}, actions(c.done()))
				}
			})
		})
	}
}

// A whole group is parked as one.
func TestAWholeGroupIsParkedAsOne(t *testing.T) {
	bubble(t, Traits{Whole: true}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		c := f.session(1)
		c.scripted(failing(&RefusedError{Reason: "a trigger"}))
		c.incoming <- deliveries("a", "b", "c")
		time.Sleep(time.Hour)
		c.scripted(nil)
		time.Sleep(maxParkBackoff)
		calls := c.asked()
		assert.Len(t, calls[len(calls)-1], 3)
		assert.Len(t, c.done(), 3)
	})
}

// A retry that no cap ends and no delay slows down is paced after some turns.
func TestARetryWithoutACapIsPaced(t *testing.T) {
	retry := func(context.Context, *Delivery) Outcome { return Retry(errTest) }
	counts := false
	most := sized(1000, 5000)
	turns := func(o Options, traits Traits) (n int) {
		bubble(t, traits, o, retry, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
			c := f.session(1)
			next := make(chan struct{}, 1)
			next <- struct{}{}
			c.scripted(func(batch []Settlement) {
				if batch[0].Verdict.Delay > 0 {
					time.AfterFunc(batch[0].Verdict.Delay, func() { next <- struct{}{} })
				} else {
					next <- struct{}{}
				}
			})
			for end := time.After(time.Hour); n < most; n++ { // a broker that counts nothing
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
	assert.InDelta(t, 3600/10, turns(capped, Traits{}), 30, "no attempt counts, so that the cap is never reached")
	counts = true
	assert.Equal(t, most, turns(capped, Traits{}), "the cap will end it")
}

// What a process remembers is bounded, and forgotten when a message has ended.
func TestRecall(t *testing.T) {
	var r retryHistory
	d := &Delivery{ID: "a"}
	for i := range 10 * maxHistory {
		r.update(&Delivery{ID: strconv.Itoa(i)}, func(o *historyEntry) { o.retries++ })
		if i%100 == 0 {
			r.update(d, func(o *historyEntry) { o.retries++ })
		}
	}
	assert.LessOrEqual(t, len(r.current)+len(r.previous), 2*maxHistory)
	assert.InDelta(t, maxHistory/10, r.get(d).retries, 1, "what comes often is kept")
	r.forget(d)
	assert.Zero(t, r.get(d))
}

// A message that ended in another process is forgotten after a while, so that acknowledgements cost again what they did before.
func TestRecallEnds(t *testing.T) {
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

// Where a cap counts attempts, the acknowledgement of a first one looks nothing up: most are that, and something is always remembered.
func TestAFirstAttemptIsNotLookedUp(t *testing.T) {
	bubble(t, Traits{}, Options{MaxAttempts: 3, DeadLetter: "dead"}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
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

// What is remembered costs an acknowledgement a look, which must not grow with the message.
func TestRecallReadsNoWholeBody(t *testing.T) {
	body := bytes.Repeat([]byte("x"), 1<<20)
	other := slices.Clone(body)
	other[len(other)-1] = 'y'
	assert.Equal(t, messageKey(&Delivery{Body: body}), messageKey(&Delivery{Body: other}))
	assert.NotEqual(t, messageKey(&Delivery{Body: body}), messageKey(&Delivery{Body: body[1:]}))
	assert.NotEqual(t, messageKey(&Delivery{ID: "a", Body: body}), messageKey(&Delivery{ID: "b", Body: body}))
}

// The dead letter of a message whose attempts never came to a settlement says why.
func TestADeadLetterPastItsCapHasTheReason(t *testing.T) {
	o := Options{MaxAttempts: 2, DeadLetter: "dead"}
	bubble(t, Traits{}, o, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		c := f.session(1)
		c.scripted(failing(fmt.Errorf("the server ended the transaction: %w", ErrLeaseLost)))
		c.incoming <- deliveries("a")
		synctest.Wait()
		c.scripted(nil)
		late := deliveries("a")
		late[0].Attempt = 3
		c.incoming <- late
		synctest.Wait()
		require.Len(t, c.done(), 1)
		cause := c.done()[0].Verdict.Cause
		assert.ErrorIs(t, cause, ErrTooManyAttempts)
		assert.ErrorContains(t, cause, "the server ended the transaction")
	})
}

func TestIsFinal(t *testing.T) {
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
