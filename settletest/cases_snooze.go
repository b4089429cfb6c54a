package settletest

import (
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// snoozeDelay returns the minimum time for which the source must delay a snoozed message.
func (c *testCase) snoozeDelay(t settle.Traits) time.Duration {
	if t.Whole && t.Delay != settle.DelayBySource || t.Delay == settle.NoDelay && t.Paces {
		return 0 // the runtime only paces such a source
	}
	return c.fixture.Delay
}

// snoozesFree reports whether the source promises that a snooze spends no attempt. A source without
// snooze support gets a release instead, so it promises that only if a release is free.
func (c *testCase) snoozesFree(t settle.Traits) bool {
	return !c.fixture.hasGap(RuleAttempt) && (t.Snoozes || !c.fixture.hasGap(RuleReleaseFree))
}

func caseSnooze(c *testCase) {
	const snoozes = 3
	spec := c.countingSpecWith(1) // one spent attempt dead-letters the message
	if c.fixture.hasGap(RuleReleaseFree) || c.fixture.hasGap(RuleCapOne) {
		spec = c.countingSpec()
	}
	spec.Delay = c.fixture.Delay
	c.open(spec)
	c.publish("m00", "m01")
	s := c.serve(serviceConfig{handler: c.scripted(func(name string, nth int) settle.Outcome {
		if name == "m00" && nth <= snoozes {
			return settle.Snooze(spec.Delay)
		}
		return settle.Ack()
	})})
	traits := s.traits()
	c.await(func() bool { return c.journal.allEnded(names(2)) }, "not every message ended after %d snoozes", snoozes)
	s.stop()
	c.expectCalls(snoozes+1, "m00")
	c.expectCalls(1, "m01")
	c.expectNotEarly("m00", c.snoozeDelay(traits))
	if c.snoozesFree(traits) {
		c.expectAttempts("m00", slices.Repeat([]int{1}, snoozes+1)...)
	}
	calls := c.journal.callsOf("m00")
	first := calls[0].delivery
	last := calls[len(calls)-1].delivery
	if first.ID != last.ID {
		c.fail("the ID was %q before the snoozes and %q after them", first.ID, last.ID)
	}
	if got := s.runtime.Status()[0].Counts; got.Snooze != snoozes || got.Retry != 0 || got.Ack != 2 {
		c.fail("the counts are %+v, and should have %d snoozes, no retry and 2 acks", got, snoozes)
	}
	c.expectRemaining(0)
}

func caseSnoozeCount(c *testCase) {
	spec := c.countingSpec()
	spec.Delay = c.fixture.Delay
	c.open(spec)
	c.publish("m00")
	s := c.session()
	if !s.traits.Snoozes {
		if c.fixture.CountsSnoozes {
			c.fail("Fixture.CountsSnoozes is set, and Traits.Snoozes is not")
		}
		s.end()
		return
	}
	var counts, attempts []int
	for _, v := range []settle.Verdict{
		{Action: settle.ActionSnooze},
		{Action: settle.ActionSnooze, Deferred: true, Cause: settle.ErrLimited},
		{Action: settle.ActionRetry, Cause: errFault},
		{Action: settle.ActionSnooze},
		{Action: settle.ActionAck},
	} {
		d := s.receive(1)[0]
		counts = append(counts, d.Snoozes)
		attempts = append(attempts, d.Attempt)
		if _, leaked := d.Headers[settle.HeaderSnoozes]; leaked {
			c.fail("the delivery has the header %s, which belongs in Delivery.Snoozes only", settle.HeaderSnoozes)
		}
		s.settle(settle.Settlement{Delivery: d, Verdict: v})
	}
	s.end()
	const after = "after a snooze, a deferral, a retry and a snooze"
	want := []int{0, 1, 1, 1, 2}
	if !slices.Equal(counts, want) && (c.fixture.CountsSnoozes || slices.Max(counts) > 0) {
		c.fail("%s, Delivery.Snoozes was %v, and should be %v", after, counts, want)
	}
	if want := []int{1, 1, 1, 2, 2}; !c.fixture.hasGap(RuleAttempt) && !slices.Equal(attempts, want) {
		c.fail("%s, the attempts were %v, and should be %v", after, attempts, want)
	}
	c.expectRemaining(0)
}

func caseSnoozeRestart(c *testCase) {
	spec := c.countingSpec()
	spec.Delay = 4 * c.fixture.Delay
	c.open(spec)
	c.publish("m00")
	handler := c.scripted(func(_ string, nth int) settle.Outcome {
		if nth == 1 {
			return settle.Snooze(spec.Delay)
		}
		return settle.Ack()
	})
	// A drain that is shorter than the delay ends a snooze that waits in the process.
	s := c.serve(serviceConfig{handler: handler, drain: spec.Delay * 3 / 4})
	traits := s.traits()
	c.await(func() bool { return c.journal.handled("m00") > 0 && c.journal.runningHandlers() == 0 }, "the message was not handled")
	s.cancel()
	_ = s.wait() // a slow server may outlast so short a drain; the checks below show any harm
	s = c.serve(serviceConfig{handler: handler})
	c.await(func() bool { return c.journal.ended("m00") > 0 }, "the snoozed message was not redelivered after the restart")
	s.stop()
	if first := c.journal.settlementsOf("m00")[0]; first.Err != nil {
		c.Logf("the snooze was not settled before the drain ended: %v", first.Err)
		return
	}
	c.expectCalls(2, "m00")
	if traits.Snoozes && traits.Delay == settle.DelayBySource {
		c.expectNotEarly("m00", spec.Delay)
	}
	if c.snoozesFree(traits) {
		c.expectAttempts("m00", 1, 1)
	}
	c.expectRemaining(0)
}
