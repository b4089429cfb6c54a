package settletest

import (
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// The case of messages that expire. A server may take one away by itself, and tells nobody then: so the case asks what handlers see, and
// that nothing is left.

func caseExpires(c *trial) {
	c.open(c.counted())
	c.send(settle.Message{Body: body("old"), Expires: time.Millisecond}, settle.Message{Body: body("m00"), Expires: time.Hour})
	time.Sleep(5 * clockSlack) // its time passes
	handler := c.plan(func(name string, _ int) settle.Outcome {
		if name == "m00" || name == "last" {
			return settle.Ack()
		}
		c.outlast(name)
		return settle.Retry(errFault)
	})
	s := c.serve(setup{handler: handler})
	c.await(func() bool { return c.journal.ended("m00") > 0 }, "a message that expires in an hour was not acknowledged")
	name := c.inTime()
	c.await(func() bool { return c.journal.retried(name) || c.journal.ended(name) > 0 }, "the retry of a message that has expired meanwhile was not settled")
	s.stop()
	c.within(func() bool { // what was given back goes before a last one; in another partition it may take more than one
		before := c.journal.ended("last")
		c.publish("last")
		s = c.serve(setup{handler: handler})
		c.await(func() bool { return c.journal.ended("last") > before }, "the message behind one that has expired was not acknowledged")
		s.stop()
		return c.journal.handled(name) > 1 || !c.hasMore()
	})
	c.times(0, "old")
	c.times(1, "m00", name)
	if in := time.Until(c.journal.callsOf("m00")[0].delivery.Expires); in <= 0 || in > time.Hour+time.Minute {
		c.fail("a message that was to expire in an hour came with an Expires in %v", in)
	}
	for _, told := range append(c.journal.settlementsOf("old"), c.journal.settlementsOf(name)...) {
		if told.Verdict.Action == settle.ActionDrop && !errors.Is(told.Verdict.Cause, settle.ErrExpired) {
			c.fail("a message that has expired was dropped with the cause %v, and should be with ErrExpired", told.Verdict.Cause)
		}
	}
	c.remains(0)
	if _, ok := c.queue.Source.(deadletter.Source); ok && !c.fixture.gap(RuleDeadSendBack) {
		c.expiredLetter()
	}
}

// hasMore reports whether the queue says that a message is in it.
func (c *trial) hasMore() bool {
	if c.queue.Remaining == nil {
		return false
	}
	ctx, cancel := c.soon()
	defer cancel()
	n, err := c.queue.Remaining(ctx)
	return err == nil && n > 0
}

// inTime publishes messages that expire soon, each a bit later than the one before, until one is handled in time, and returns its name.
func (c *trial) inTime() (name string) {
	c.Helper()
	for lasts := c.fixture.Delay; lasts < 2*c.fixture.Deadline; lasts *= 2 {
		name = "for " + lasts.String()
		over := time.Now().Add(2 * lasts)
		c.send(settle.Message{Body: body(name), Expires: lasts})
		if c.within(func() bool { return c.journal.handled(name) > 0 || time.Now().After(over) }); c.journal.handled(name) > 0 {
			return name
		}
	}
	c.halt("no message that expires was handled, the last within %v", 2*c.fixture.Deadline)
	return ""
}

// outlast returns when the message that its handler has now has expired.
func (c *trial) outlast(name string) {
	calls := c.journal.callsOf(name)
	select {
	case <-time.After(time.Until(calls[0].delivery.Expires) + clockSlack):
	case <-c.over:
	}
}

// expiredLetter sends back a dead letter whose message would have expired.
func (c *trial) expiredLetter() {
	q := c.letters()
	s := c.serve(setup{handler: c.plan(func(name string, nth int) settle.Outcome {
		if nth == 1 {
			c.outlast(name)
			return settle.DeadLetter(errFault)
		}
		return settle.Ack()
	})})
	name := c.inTime()
	c.await(func() bool { return c.journal.ended(name) == 1 }, "the message was not dead-lettered")
	ctx, cancel := c.soon()
	defer cancel()
	c.await(func() bool {
		_, err := deadletter.SendBack(ctx, q, deadletter.Filter{}, deadletter.Options{})
		if err != nil {
			c.halt("the dead letter was not redriven: %v", err)
		}
		return c.journal.handled(name) == 2
	}, "a dead letter whose message would have expired was not redelivered after it was redriven")
	s.stop()
	if last := c.journal.callsOf(name)[1].delivery; !last.Expires.IsZero() {
		c.fail("a redriven message expires at %v, and should never", last.Expires)
	}
}
