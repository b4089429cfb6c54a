package settletest

import (
	"slices"

	"github.com/settlemq/settle"
)

// This file tests that a source removes a message only after it has stored the copy for a retry or a
// dead letter. A source that does it in the wrong order can retry a rejected copy from memory, so the
// loss shows only when the session ends. The cases call the consumer directly, so that no runtime
// retries the verdict.

// checkOriginalSurvives ends a session after the server has rejected an action, first gracefully and
// then abruptly, and looks for the message.
func (c *testCase) checkOriginalSurvives(spec Spec, action settle.Action) {
	if !c.fixture.hasGap(RuleRelease) {
		c.variant = "after a shutdown"
		c.checkOriginalAfterShutdown(spec, action)
	}
	switch {
	case c.canSever():
		c.variant = "after a lost session"
		c.checkOriginalAfterLoss(spec, action)
	case !c.fixture.hasGap(RuleClose):
		c.variant = "after Close"
		c.checkOriginalAfterClose(spec, action)
	}
}

func (c *testCase) checkOriginalAfterShutdown(spec Spec, action settle.Action) {
	s, d, end := c.openRejected(spec, action)
	// A source may leave a released dead letter to its broker. If the rejection lasted, the broker
	// could hold the message outside both queues for longer than the deadline.
	end()
	s.stop()
	s.settleWithRetry(settlement(d, settle.ActionRelease)) // fails if the source has deferred the message
	s.close()
	c.expectMessageKept(action)
}

// checkOriginalAfterLoss also finds a source that restores the message in a release or in Close, which
// a crash skips.
func (c *testCase) checkOriginalAfterLoss(spec Spec, action settle.Action) {
	s, _, end := c.openRejected(spec, action)
	end() // the rejection could also hit the changes that Sever makes
	c.sever()
	// Either Receive reports the loss, or the message is redelivered on the same session.
	again, err := s.tryReceive(1)
	s.close()
	switch {
	case len(again) > 0:
	case isLost(err):
		c.expectMessageKept(action)
	default:
		c.failMessageLost(action)
	}
}

// checkOriginalAfterClose is the nearest to a crash that a fixture without Sever allows.
func (c *testCase) checkOriginalAfterClose(spec Spec, action settle.Action) {
	s, _, end := c.openRejected(spec, action)
	s.close()
	end()
	c.expectMessageKept(action)
}

// openRejected opens a queue with one message, and a session that has received the message and failed
// to apply the action. The server rejects the action until end is called.
func (c *testCase) openRejected(spec Spec, action settle.Action) (s *session, d *settle.Delivery, end func()) {
	c.Helper()
	c.open(spec)
	c.publish(rejectedName)
	end = c.reject(action, rejectedName)
	s = c.session()
	d = s.receive(1)[0]
	if s.settleWithRetry(settlement(d, action))[0].Err == nil {
		c.fatal("the server rejects the %v of %q, and Settle returned no error", action, rejectedName)
	}
	return s, d, end
}

// expectMessageKept checks that the message is redelivered or has become a dead letter. No consumer may
// be open.
func (c *testCase) expectMessageKept(action settle.Action) {
	c.Helper()
	isRejected := func(d DeadLetter) bool { return nameOf(d.Body) == rejectedName }
	s := c.serve(serviceConfig{handler: ack})
	s.awaitOpen()
	found := c.eventually(func() bool {
		if c.journal.handled(rejectedName) > 0 {
			return true
		}
		return action == settle.ActionDeadLetter && slices.ContainsFunc(c.readDeadLetters(), isRejected)
	})
	s.stop()
	if !found && c.queue.Remaining != nil { // a deferral or a lease may outlast the deadline
		n, _ := c.awaitRemaining(func(int) bool { return true })
		found = n > 0
	}
	if !found {
		c.failMessageLost(action)
	}
}

func (c *testCase) failMessageLost(action settle.Action) {
	c.Helper()
	c.fatal("the server rejected the %v of %q, and the message is lost; remove the original only after its copy is stored. %s", action, rejectedName, c.journal)
}
