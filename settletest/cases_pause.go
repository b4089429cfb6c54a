package settletest

import (
	"context"
	"sync/atomic"

	"github.com/settlemq/settle"
)

// The cases of a pause: what runs ends, the rest goes back, and work goes on at Resume.

// subscription returns the one Handle call of the service.
func (s *service) subscription() *settle.Subscription { return s.runtime.Subscriptions()[0] }

// pause begins a pause and waits until the runtime has asked the source to stop. The function that it returns waits
// until the pause is reached.
func (s *service) pause() (reached func()) {
	s.c.Helper()
	result := make(chan error, 1)
	go func() {
		ctx, cancel := s.c.soon()
		defer cancel()
		result <- s.subscription().Pause(ctx)
	}()
	s.c.await(s.spy.stopped.Load, "the runtime has not called Stop after Pause")
	return func() {
		s.c.Helper()
		if err := <-result; err != nil {
			s.c.halt("Pause returned %q. %s", err, s.c.journal)
		}
	}
}

func casePause(c *trial) {
	if t := c.pauseShares(); !t.UntilClose { // else a consumer that has not closed keeps messages from the next
		c.pauseOvertaken()
	}
}

// pauseShares has another service handle what a paused one gave back. It returns what the source can do.
func (c *trial) pauseShares() settle.Traits {
	c.open(c.counted())
	all := names(10)
	c.publish(all...)
	wait := c.gate()
	options := c.options(1)
	options.Prefetch = len(all)
	s := c.serve(setup{options: options, handler: func(context.Context, *settle.Delivery) settle.Outcome {
		wait.pass()
		return settle.Ack()
	}})
	t, most := s.traits(), len(all)
	if t.Prefetch > 0 {
		most = min(most, t.Prefetch)
	}
	c.await(func() bool { return c.journal.unsettled() >= most && c.journal.working() > 0 }, "%d deliveries are not in flight", most)
	reached := s.pause()
	wait.open()
	reached()
	begun := c.journal.count()
	if begun > 1 {
		c.halt("handlers began with %d messages, and only the one running when the pause began should have. %s", begun, c.journal)
	}
	other := c.serve(setup{options: c.options(1), handler: ack})
	c.await(func() bool { return c.journal.allEnded(all) }, "another consumer did not get the messages that the paused one had not handled")
	other.stop()
	c.publish("later")
	s.subscription().Resume()
	c.await(func() bool { return c.journal.ended("later") > 0 }, "nothing came after Resume")
	s.stop()
	all = append(all, "later")
	c.times(1, all...)
	if !c.fixture.gap(RuleReleaseFree) {
		for _, name := range all {
			c.attempts(name, 1)
		}
	}
	c.remains(0)
	return t
}

// pauseOvertaken resumes while a handler still runs.
func (c *trial) pauseOvertaken() {
	c.variant = "resumed while a handler runs"
	c.open(c.counted())
	c.publish("long")
	wait := c.gate()
	s := c.serve(setup{options: c.options(2), handler: func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if nameOf(d.Body) == "long" {
			wait.pass()
		}
		return settle.Ack()
	}})
	c.await(func() bool { return c.journal.working() == 1 }, "the handler is not running")
	s.pause()
	s.subscription().Resume()
	others := names(10)
	c.publish(others...)
	c.await(func() bool { return c.journal.allEnded(others) }, "the others did not come while a handler from before the pause ran")
	wait.open()
	c.await(func() bool { return c.journal.ended("long") > 0 }, "the outcome of the handler from before the pause was not applied")
	s.stop()
	c.times(1, append(others, "long")...)
	c.remains(0)
}

func casePauseSever(c *trial) {
	c.open(c.counted())
	c.publish("m00")
	wait := c.gate()
	var finished atomic.Bool
	seen := c.journal
	s := c.serve(setup{handler: func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if nameOf(d.Body) == "m00" && seen.handled("m00") == 1 {
			wait.pass()
			if !c.fixture.gap(RuleSeverContext) {
				c.contextEnds(ctx)
			}
			finished.Store(true)
		}
		return settle.Ack()
	}})
	c.await(func() bool { return c.journal.working() == 1 }, "the handler is not running")
	reached := s.pause()
	c.sever()
	c.publish("m01")
	wait.open()
	reached()
	if !finished.Load() {
		c.fail("the pause was reached while a handler ran")
	}
	if n := c.journal.count(); n > 1 {
		c.fail("a message came in a pause. %s", c.journal)
	}
	s.subscription().Resume()
	c.await(func() bool { return c.journal.allEnded([]string{"m00", "m01"}) }, "not every message was acknowledged after Resume")
	s.stop()
	c.remains(0)
}
