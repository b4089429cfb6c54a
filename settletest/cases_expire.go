package settletest

import (
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// This file tests message expiry. A server may delete an expired message without notice, so the
// case checks only the handler calls and that the queue ends up empty.

func caseExpires(c *testCase) {
	c.open(c.countingSpec())
	c.send(settle.Message{Body: body("old"), Expires: time.Millisecond}, settle.Message{Body: body("m00"), Expires: time.Hour})
	time.Sleep(5 * clockSlack) // let "old" expire
	handler := c.scripted(func(name string, _ int) settle.Outcome {
		if name == "m00" || name == "last" {
			return settle.Ack()
		}
		c.awaitExpiry(name)
		return settle.Retry(errFault)
	})
	s := c.serve(serviceConfig{handler: handler})
	c.await(func() bool { return c.journal.ended("m00") > 0 }, "a message that expires in an hour was not acknowledged")
	name := c.publishExpiring()
	c.await(func() bool { return c.journal.retried(name) || c.journal.ended(name) > 0 }, "the retry of a message that has expired meanwhile was not settled")
	s.stop()
	// The retried message precedes "last". In another partition, that can take several rounds.
	c.eventually(func() bool {
		before := c.journal.ended("last")
		c.publish("last")
		s = c.serve(serviceConfig{handler: handler})
		c.await(func() bool { return c.journal.ended("last") > before }, "the message behind one that has expired was not acknowledged")
		s.stop()
		return c.journal.handled(name) > 1 || !c.hasRemaining()
	})
	c.expectCalls(0, "old")
	c.expectCalls(1, "m00", name)
	if in := time.Until(c.journal.callsOf("m00")[0].delivery.Expires); in <= 0 || in > time.Hour+time.Minute {
		c.fail("a message that was to expire in an hour came with an Expires in %v", in)
	}
	for _, settled := range append(c.journal.settlementsOf("old"), c.journal.settlementsOf(name)...) {
		if settled.Verdict.Action == settle.ActionDrop && !errors.Is(settled.Verdict.Cause, settle.ErrExpired) {
			c.fail("a message that has expired was dropped with the cause %v, and should be with ErrExpired", settled.Verdict.Cause)
		}
	}
	c.expectRemaining(0)
	if _, ok := c.queue.Source.(deadletter.Source); ok && !c.fixture.hasGap(RuleDeadRedrive) {
		c.checkRedriveExpired()
	}
}

// hasRemaining reports whether Queue.Remaining counts any message.
func (c *testCase) hasRemaining() bool {
	if c.queue.Remaining == nil {
		return false
	}
	ctx, cancel := c.deadlineContext()
	defer cancel()
	n, err := c.queue.Remaining(ctx)
	return err == nil && n > 0
}

// publishExpiring publishes messages with doubling lifetimes until one is handled before it
// expires, and returns its name.
func (c *testCase) publishExpiring() (name string) {
	c.Helper()
	for lasts := c.fixture.Delay; lasts < 2*c.fixture.Deadline; lasts *= 2 {
		name = "for " + lasts.String()
		c.send(settle.Message{Body: body(name), Expires: lasts})
		if c.within(min(2*lasts, c.fixture.Deadline), func() bool { return c.journal.handled(name) > 0 }) {
			return name
		}
	}
	c.fatal("no message that expires was handled, the last within %v", 2*c.fixture.Deadline)
	return ""
}

// awaitExpiry blocks a handler until its message has expired.
func (c *testCase) awaitExpiry(name string) {
	calls := c.journal.callsOf(name)
	select {
	case <-time.After(time.Until(calls[0].delivery.Expires) + clockSlack):
	case <-c.done:
	}
}

// checkRedriveExpired redrives a dead letter whose original expiry has passed.
func (c *testCase) checkRedriveExpired() {
	q := c.openDeadLetters()
	s := c.serve(serviceConfig{handler: c.scripted(func(name string, nth int) settle.Outcome {
		if nth == 1 {
			c.awaitExpiry(name)
			return settle.DeadLetter(errFault)
		}
		return settle.Ack()
	})})
	name := c.publishExpiring()
	c.await(func() bool { return c.journal.ended(name) == 1 }, "the message was not dead-lettered")
	ctx, cancel := c.deadlineContext()
	defer cancel()
	c.await(func() bool {
		_, err := deadletter.Redrive(ctx, q, deadletter.Filter{}, deadletter.Options{})
		if err != nil {
			c.fatal("the dead letter was not redriven: %v", err)
		}
		return c.journal.handled(name) == 2
	}, "a dead letter whose message would have expired was not redelivered after it was redriven")
	s.stop()
	if last := c.journal.callsOf(name)[1].delivery; !last.Expires.IsZero() {
		c.fail("a redriven message expires at %v, and should never", last.Expires)
	}
}
