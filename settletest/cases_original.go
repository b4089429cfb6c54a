package settletest

import (
	"context"

	"github.com/settlemq/settle"
)

// This file tests that a source removes a message only after it has stored the copy for a retry or a
// dead letter. A source that does it in the wrong order can retry a rejected copy from memory, so the
// loss shows only when the session ends.

// checkOriginalSurvives ends a session in each possible way after the server has rejected an action.
// outcome is the handler's result that leads to the action.
func (c *testCase) checkOriginalSurvives(spec Spec, action settle.Action, outcome settle.Outcome) {
	if !c.fixture.hasGap(RuleRelease) {
		c.variant = "after a shutdown"
		c.checkOriginalAfterShutdown(spec, action, outcome)
	}
	if !c.fixture.hasGap(RuleClose) {
		c.variant = "after Close"
		c.checkOriginalAfterClose(spec, action)
	}
	if c.canSever() {
		c.variant = "after a lost session"
		c.checkOriginalAfterLoss(spec, action)
	}
}

func (c *testCase) checkOriginalAfterShutdown(spec Spec, action settle.Action, outcome settle.Outcome) {
	end := c.openRejecting(spec, action)
	s := c.serve(serviceConfig{handler: func(context.Context, *settle.Delivery) settle.Outcome { return outcome }})
	c.await(func() bool { return len(c.journal.noticesOf(settle.NoticeRefused)) > 0 }, "the server rejects the %v of %q, and no NoticeRefused reports it", action, rejectedName)
	s.cancel()
	_ = s.wait() // the drain may report the message as unfinished
	end()
	c.expectOriginal(action)
}

// checkOriginalAfterClose finds a source that restores the message when it is released.
func (c *testCase) checkOriginalAfterClose(spec Spec, action settle.Action) {
	end := c.openRejecting(spec, action)
	c.rejectedSession(action).close()
	end()
	c.expectOriginal(action)
}

// checkOriginalAfterLoss finds a source that restores the message in Close, which a crash skips.
func (c *testCase) checkOriginalAfterLoss(spec Spec, action settle.Action) {
	end := c.openRejecting(spec, action)
	s := c.rejectedSession(action)
	end() // the rejection could also hit the changes that Sever makes
	c.sever()
	// Either Receive reports the loss, or the message is redelivered on the same session.
	again, err := s.tryReceive(1)
	s.close()
	switch {
	case len(again) > 0:
	case isLost(err):
		c.expectOriginal(action)
	default:
		c.failOriginalLost(action, err)
	}
}

// openRejecting opens a queue with one message, for which the server rejects the action until end is
// called.
func (c *testCase) openRejecting(spec Spec, action settle.Action) (end func()) {
	c.Helper()
	c.open(spec)
	c.publish(rejectedName)
	return c.reject(action, rejectedName)
}

// rejectedSession returns a session that has received the message and failed to apply the action.
func (c *testCase) rejectedSession(action settle.Action) *session {
	c.Helper()
	s := c.session()
	d := s.receive(1)[0]
	if s.settleWithRetry(settlement(d, action))[0].Err == nil {
		c.fatal("the server rejects the %v of %q, and Settle returned no error", action, rejectedName)
	}
	return s
}

// expectOriginal checks that the broker still has the message. No consumer may be open.
func (c *testCase) expectOriginal(action settle.Action) {
	c.Helper()
	s := c.session()
	again, err := s.tryReceive(1)
	s.close()
	if len(again) > 0 {
		return
	}
	// If the server also rejected the release, the message is hidden until its lease ends.
	if c.queue.Remaining != nil {
		if n, _ := c.awaitRemaining(func(int) bool { return true }); n > 0 {
			return
		}
	}
	c.failOriginalLost(action, err)
}

// failOriginalLost ends the case. err is the last error of Receive.
func (c *testCase) failOriginalLost(action settle.Action, err error) {
	c.Helper()
	c.fatal("the server rejected the %v of %q, and the message is lost: remove the original only after its copy is stored; the last error of Receive is %v", action, rejectedName, err)
}
