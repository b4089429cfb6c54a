package settletest

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// This file tests delays. An early redelivery fails the case; a late one is only logged.

// clockSlack is how far two clocks of one machine may drift apart within a delay.
const clockSlack = time.Millisecond

// longDelay is a delay that no case waits for.
const longDelay = 10 * time.Minute

func caseDelay(c *testCase, workers int) {
	spec := c.countingSpec()
	spec.Delay = c.fixture.Delay
	c.open(spec)
	all := names(4)
	c.publish(all...)
	s := c.serve(serviceConfig{options: c.options(workers), handler: c.scripted(func(name string, nth int) settle.Outcome {
		if name != all[0] && nth <= 2 {
			return settle.RetryAfter(spec.Delay, errFault)
		}
		return settle.Ack()
	})})
	c.await(func() bool { return c.journal.allEnded(all) }, "not every message was acknowledged after two delays of %v", spec.Delay)
	s.stop()
	c.expectCalls(1, all[0])
	c.expectCalls(3, all[1:]...)
	for _, name := range all[1:] {
		c.expectNotEarly(name, spec.Delay)
		if !c.fixture.hasGap(RuleAttempt) {
			c.expectAttempts(name, 1, 2, 3)
		}
	}
	c.expectRemaining(0)
}

// expectNotEarly checks that each redelivery came at least delay after the previous call ended.
func (c *testCase) expectNotEarly(name string, delay time.Duration) {
	c.Helper()
	calls := c.journal.callsOf(name)
	var latest time.Duration
	for i := 1; i < len(calls); i++ {
		waited := calls[i].began.Sub(calls[i-1].ended)
		if waited < delay-clockSlack {
			c.fail("message %q was redelivered after %v, and %v was asked", name, waited, delay)
		}
		latest = max(latest, waited-delay)
	}
	c.Logf("message %q came at most %v late", name, latest.Round(time.Millisecond))
}

func caseDelayCap(c *testCase) {
	spec := c.limitSpec(1)
	spec.Delay = longDelay
	c.open(spec)
	c.publish("m00")
	s := c.serve(serviceConfig{handler: c.scripted(func(string, int) settle.Outcome { return settle.RetryAfter(longDelay, errFault) })})
	c.await(func() bool { return c.journal.ended("m00") > 0 }, "the message has not ended at its cap of 1")
	s.stop()
	c.expectCalls(1, "m00")
	c.expectDeadLetters("m00")
	c.expectRemaining(0)
}

func caseDelayTooLong(c *testCase) {
	spec := c.countingSpec()
	spec.Delay = c.fixture.Delay
	c.open(spec)
	s := c.serve(serviceConfig{handler: c.scripted(func(_ string, nth int) settle.Outcome {
		if nth == 1 {
			return settle.RetryAfter(longDelay, errFault)
		}
		return settle.Ack()
	})})
	traits := s.traits()
	switch {
	case traits.Delay == settle.NoDelay && !traits.Paces, traits.Whole && traits.Delay == settle.DelayInProcess:
	case traits.LongestDelay > 0:
		s.stop()
		c.checkDueIsStored()
		return
	default:
		c.Logf("every delay can be waited here, so that none is too long")
		s.stop()
		return
	}
	c.publish("m00")
	c.await(func() bool { return c.journal.ended("m00") > 0 }, "the message was not redelivered immediately after a delay of %v", longDelay)
	s.stop()
	c.expectCalls(2, "m00")
	notices := c.journal.noticesOf(settle.NoticeDelayTooLong)
	if len(notices) != 1 || notices[0].Delay != longDelay || !errors.Is(notices[0].Err, settle.ErrNoDelay) {
		c.fail("the notices of too long delays are %+v, and should be one of %v with %q", notices, longDelay, settle.ErrNoDelay)
	}
}

// checkDueIsStored settles a message as the runtime does after each step of a long delay.
func (c *testCase) checkDueIsStored() {
	c.publish("m00")
	s := c.session()
	due := time.Now().Add(longDelay)
	next := settle.Verdict{Action: settle.ActionRelease, Due: due}
	if s.traits.Snoozes {
		next = settle.Verdict{Action: settle.ActionSnooze, Deferred: true, Due: due}
	}
	d := s.receive(1)[0]
	for _, v := range []settle.Verdict{{Action: settle.ActionRetry, Due: due}, next} {
		s.settleWithRetry(settle.Settlement{Delivery: d, Verdict: v})
		if d = s.receive(1)[0]; d.Due.Before(due) || d.Due.Sub(due) > time.Second {
			c.fatal("after a %v with the Due %v, the delivery has the Due %v", v, due, d.Due)
		}
	}
	if !c.fixture.hasGap(RuleAttempt) && d.Attempt != 2 {
		c.fail("after one retry whose delay took two steps, the attempt is %d, and should be 2", d.Attempt)
	}
}

func caseDrainHolds(c *testCase, workers int) {
	for delay := 4 * c.fixture.Delay; !c.drainDuringShortDelay(workers, delay) && !c.Failed(); delay *= 2 {
		if delay > c.fixture.Deadline/4 {
			c.fatal("a delay of %v was over before the drain began, as all shorter ones were. %s", delay, c.journal)
		}
	}
	c.drainDuringLongDelay(workers)
}

// drainDuringShortDelay drains while a message waits for a delay that ends before the drain
// deadline. It reports false if the message was handled again before the drain began, as on a busy
// machine.
func (c *testCase) drainDuringShortDelay(workers int, delay time.Duration) (inTime bool) {
	spec := c.countingSpec()
	spec.Delay = delay
	c.open(spec)
	c.publish("m00", "m01")
	handler := c.scripted(func(name string, nth int) settle.Outcome {
		if name == "m00" && nth == 1 {
			return settle.RetryAfter(spec.Delay, errFault)
		}
		return settle.Ack()
	})
	s := c.serve(serviceConfig{options: c.options(workers), handler: handler})
	c.await(func() bool {
		return c.journal.handled("m00") > 0 && c.journal.ended("m01") > 0 && c.journal.runningHandlers() == 0
	},
		"beside a message that waits for its delay the other was not handled")
	s.stop()
	c.expectCalls(1, "m01")
	if inTime = c.journal.handled("m00") == 1; inTime {
		c.expectRemaining(1)
		s = c.serve(serviceConfig{options: c.options(workers), handler: handler})
		c.await(func() bool { return c.journal.ended("m00") > 0 }, "the message that waited for its delay was not redelivered after the drain")
		s.stop()
	}
	c.expectCalls(2, "m00")
	c.expectNotEarly("m00", spec.Delay)
	if !c.fixture.hasGap(RuleAttempt) {
		c.expectAttempts("m00", 1, 2)
	}
	c.expectRemaining(0)
	return inTime
}

// drainDuringLongDelay drains while a message waits for a delay that ends long after the drain.
func (c *testCase) drainDuringLongDelay(workers int) {
	spec := c.countingSpec()
	spec.Delay = longDelay
	c.open(spec)
	var asked atomic.Int64 // nanoseconds; set before the message is published
	handler := c.scripted(func(name string, nth int) settle.Outcome {
		if name == "m00" && nth == 1 {
			return settle.RetryAfter(time.Duration(asked.Load()), errFault)
		}
		return settle.Ack()
	})
	s := c.serve(serviceConfig{options: c.options(workers), handler: handler})
	traits := s.traits()
	asked.Store(int64(longDelay))
	if longest := traits.LongestDelay; longest > 0 {
		asked.Store(int64(min(longDelay, longest/2)))
	}
	c.publish("m00", "m01")
	c.await(func() bool {
		return c.journal.handled("m00") > 0 && c.journal.ended("m01") > 0 && c.journal.runningHandlers() == 0
	},
		"beside a message that waits for its delay the other was not handled")
	s.stop()
	c.expectRemaining(1)
	if traits.Delay != settle.DelayInProcess {
		return // the broker holds the message for longer than the case can wait
	}
	s = c.serve(serviceConfig{options: c.options(workers), handler: handler})
	c.await(func() bool { return c.journal.ended("m00") > 0 }, "the message that waited for its delay was not redelivered after the drain")
	s.stop()
	if !c.fixture.hasGap(RuleAttempt) { // the failure counts although the delay was cut short
		c.expectAttempts("m00", 1, 2)
	}
	c.expectRemaining(0)
}
