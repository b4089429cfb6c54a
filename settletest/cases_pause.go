package settletest

import (
	"context"
	"sync/atomic"

	"github.com/settlemq/settle"
)

// This file tests Pause and Resume: running handlers finish, and prefetched messages are released.

// subscription returns the service's only subscription.
func (s *service) subscription() *settle.Subscription { return s.runtime.Subscriptions()[0] }

// pause starts a pause and waits until the runtime has called Stop. The returned function waits
// until Pause returns.
func (s *service) pause() (reached func()) {
	s.c.Helper()
	result := make(chan error, 1)
	go func() {
		ctx, cancel := s.c.deadlineContext()
		defer cancel()
		result <- s.subscription().Pause(ctx)
	}()
	s.c.await(s.spy.stopped.Load, "the runtime has not called Stop after Pause")
	return func() {
		s.c.Helper()
		if err := <-result; err != nil {
			s.c.fatal("Pause returned %q. %s", err, s.c.journal)
		}
	}
}

func casePause(c *testCase) {
	if t := c.checkPauseReleases(); !t.UntilClose { // otherwise the old consumer keeps its messages until it closes
		c.checkEarlyResume()
	}
}

// checkPauseReleases checks that another service receives the messages that a paused one released.
// It returns the source's Traits.
func (c *testCase) checkPauseReleases() settle.Traits {
	c.open(c.countingSpec())
	all := names(10)
	c.publish(all...)
	wait := c.gate()
	options := c.options(1)
	options.Prefetch = len(all)
	s := c.serve(serviceConfig{options: options, handler: func(context.Context, *settle.Delivery) settle.Outcome {
		wait.pass()
		return settle.Ack()
	}})
	t := s.traits()
	most := len(all)
	if t.Prefetch > 0 {
		most = min(most, t.Prefetch)
	}
	c.await(func() bool { return c.journal.unsettled() >= most && c.journal.runningHandlers() > 0 }, "%d deliveries are not in flight", most)
	reached := s.pause()
	wait.open()
	reached()
	begun := c.journal.callCount()
	if begun > 1 {
		c.fatal("handlers began with %d messages, and only the one running when the pause began should have. %s", begun, c.journal)
	}
	other := c.serve(serviceConfig{options: c.options(1), handler: ack})
	c.await(func() bool { return c.journal.allEnded(all) }, "another consumer did not get the messages that the paused one had not handled")
	other.stop()
	c.publish("later")
	s.subscription().Resume()
	c.await(func() bool { return c.journal.ended("later") > 0 }, "nothing came after Resume")
	s.stop()
	all = append(all, "later")
	c.expectCalls(1, all...)
	if !c.fixture.hasGap(RuleReleaseFree) {
		for _, name := range all {
			c.expectAttempts(name, 1)
		}
	}
	c.expectRemaining(0)
	return t
}

// checkEarlyResume resumes while a handler from before the pause still runs.
func (c *testCase) checkEarlyResume() {
	c.variant = "resumed while a handler runs"
	c.open(c.countingSpec())
	c.publish("long")
	wait := c.gate()
	s := c.serve(serviceConfig{options: c.options(2), handler: func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if nameOf(d.Body) == "long" {
			wait.pass()
		}
		return settle.Ack()
	}})
	c.await(func() bool { return c.journal.runningHandlers() == 1 }, "the handler is not running")
	s.pause()
	s.subscription().Resume()
	others := names(10)
	c.publish(others...)
	c.await(func() bool { return c.journal.allEnded(others) }, "the others did not come while a handler from before the pause ran")
	wait.open()
	c.await(func() bool { return c.journal.ended("long") > 0 }, "the outcome of the handler from before the pause was not applied")
	s.stop()
	c.expectCalls(1, append(others, "long")...)
	c.expectRemaining(0)
}

func casePauseSever(c *testCase) {
	c.open(c.countingSpec())
	c.publish("m00")
	wait := c.gate()
	var finished atomic.Bool
	seen := c.journal
	s := c.serve(serviceConfig{handler: func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if nameOf(d.Body) == "m00" && seen.handled("m00") == 1 {
			wait.pass()
			if !c.fixture.hasGap(RuleSeverContext) {
				c.awaitContextDone(ctx)
			}
			finished.Store(true)
		}
		return settle.Ack()
	}})
	c.await(func() bool { return c.journal.runningHandlers() == 1 }, "the handler is not running")
	reached := s.pause()
	c.sever()
	c.publish("m01")
	wait.open()
	reached()
	if !finished.Load() {
		c.fail("the pause was reached while a handler ran")
	}
	if n := c.journal.callCount(); n > 1 {
		c.fail("a message came in a pause. %s", c.journal)
	}
	s.subscription().Resume()
	c.await(func() bool { return c.endedAfterLoss("m00", 1) && c.journal.mayHaveEnded("m01") }, "not every message was acknowledged after Resume")
	s.stop()
	c.expectOnlyUnconfirmed(names(2))
}
