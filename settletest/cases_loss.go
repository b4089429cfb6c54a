package settletest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/settlemq/settle"
)

// This file tests lost sessions and lost leases.

// sever makes the consumer lose its in-flight deliveries.
func (c *testCase) sever() {
	c.Helper()
	c.requireField(c.queue.Sever != nil, "Sever")
	ctx, cancel := c.deadlineContext()
	defer cancel()
	if err := c.queue.Sever(ctx); err != nil {
		c.Fatalf("settletest: Queue.Sever failed: %v", err)
	}
}

// canSever reports whether the fixture supports sever.
func (c *testCase) canSever() bool { return c.queue.Sever != nil && !c.fixture.hasGap(RuleSever) }

// endedAfterLoss is like mayHaveEnded for a message whose nth delivery was severed. The broker cannot
// have applied the verdict of that delivery, so a lost verdict counts only for a later one.
func (c *testCase) endedAfterLoss(name string, nth int) bool {
	return c.journal.hasEnded(name) || c.journal.handled(name) > nth && c.journal.mayHaveEnded(name)
}

// allMayHaveEnded reports whether mayHaveEnded is true for every message.
func (c *testCase) allMayHaveEnded(names []string) bool {
	return count(names, c.journal.mayHaveEnded) == len(names)
}

// expectOnlyUnconfirmed checks that the queue holds no more messages than the named ones whose final
// verdict was lost. No consumer may be open.
func (c *testCase) expectOnlyUnconfirmed(names []string) {
	c.Helper()
	unconfirmed := len(names) - c.countEnded(names)
	if unconfirmed == 0 {
		c.expectRemaining(0)
	} else if c.queue.Remaining != nil {
		if got, ok := c.awaitRemaining(func(n int) bool { return n <= unconfirmed }); !ok {
			c.fatal("%d messages are in the queue, and at most %d should be. %s", got, unconfirmed, c.journal)
		}
	}
}

func caseSever(c *testCase, workers int) {
	c.checkLossInHandler(workers)
	c.checkSettleAfterLoss()
}

// checkLossInHandler loses a delivery while its handler runs.
func (c *testCase) checkLossInHandler(workers int) {
	c.open(c.countingSpec())
	all := names(5)
	c.publish(all[0])
	wait := c.gate()
	var lost atomic.Bool
	seen := c.journal
	s := c.serve(serviceConfig{options: c.options(workers), handler: func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if nameOf(d.Body) == all[0] && seen.handled(all[0]) == 1 {
			wait.pass()
			// Wait until the source reports the loss, if it can. An ack that is written to a
			// connection before the loss is noticed counts as settled.
			if !c.fixture.hasGap(RuleSeverContext) {
				c.awaitContextDone(ctx)
				lost.Store(isLost(context.Cause(ctx)))
			}
		}
		return settle.Ack()
	}})
	c.await(func() bool { return c.journal.runningHandlers() == 1 }, "the handler is not running")
	c.sever()
	c.publish(all[1:]...)
	wait.open()
	c.await(func() bool { return c.endedAfterLoss(all[0], 1) && c.allMayHaveEnded(all[1:]) }, "not every message was acknowledged after the session was lost")
	s.stop()
	first := c.journal.settlementsOf(all[0])[0]
	if !isLost(first.Err) {
		c.fail("the delivery that was lost settled with the error %v. %s", first.Err, c.journal)
	}
	if n := c.journal.handled(all[0]); n < 2 {
		c.fail("the message whose delivery was lost was not redelivered")
	}
	c.expectOnlyUnconfirmed(all)
}

// checkSettleAfterLoss loses a delivery and then settles it directly on the consumer.
func (c *testCase) checkSettleAfterLoss() {
	c.open(c.countingSpec())
	c.publish("m00")
	s := c.session()
	d := s.receive(1)[0]
	c.sever()
	// Either Receive reports the loss, or the message is redelivered on the same session.
	again, err := s.tryReceive(1)
	if err != nil && !isLost(err) {
		c.fatal("after the session was lost Receive returned %v", err)
	}
	// The first statement on a severed connection can fail before the source is certain of the loss.
	if got := s.settleWithRetry(settlement(d, settle.ActionAck))[0].Err; !isLost(got) {
		c.fail("the source settled a delivery that was lost, with the error %v", got)
	}
	if len(again) > 0 {
		s.settle(settle.Settlement{Delivery: again[0], Verdict: settle.Verdict{Action: settle.ActionRelease}})
	}
	s.close()
	c.expectRemaining(1)
	s = c.session()
	d = s.receive(1)[0]
	if err := s.settleWithRetry(settlement(d, settle.ActionAck))[0].Err; err != nil {
		c.fail("the redelivered message was not settled: %v", err)
	}
	s.end()
	c.expectRemaining(0)
}

func caseSeverContext(c *testCase) {
	c.variant = "with room for more"
	c.checkContextAfterLoss(0)
	// With a full prefetch, no Receive is running that could report the loss.
	c.variant = "with a full prefetch"
	c.checkContextAfterLoss(1)
}

func (c *testCase) checkContextAfterLoss(prefetch int) {
	c.open(c.countingSpec())
	c.publish("m00")
	type end struct{ err, cause error }
	ended := make(chan end, 1)
	options := c.options(1)
	options.Prefetch = prefetch
	seen := c.journal
	s := c.serve(serviceConfig{options: options, handler: func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
		if seen.handled("m00") == 1 {
			c.awaitContextDone(ctx)
			ended <- end{ctx.Err(), context.Cause(ctx)}
		}
		return settle.Ack()
	}})
	c.await(func() bool { return c.journal.runningHandlers() == 1 }, "the handler is not running")
	c.sever()
	got := <-ended
	if !errors.Is(got.err, context.Canceled) || !isLost(got.cause) {
		c.fatal("the error of the handler's context is %v and its cause %v", got.err, got.cause)
	}
	c.await(func() bool { return c.endedAfterLoss("m00", 1) }, "the message was not redelivered")
	s.stop()
}

func caseSeverAttempt(c *testCase) {
	c.open(c.countingSpec())
	c.publish("m00")
	wait := c.gate()
	seen := c.journal
	s := c.serve(serviceConfig{handler: func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
		switch seen.handled("m00") {
		case 1, 2:
			return settle.Retry(errFault)
		case 3:
			wait.pass()
			if !c.fixture.hasGap(RuleSeverContext) {
				c.awaitContextDone(ctx)
			}
		}
		return settle.Ack()
	}})
	c.await(func() bool { return c.journal.handled("m00") == 3 }, "the message was not handled a third time")
	c.sever()
	wait.open()
	c.await(func() bool { return c.endedAfterLoss("m00", 3) }, "the message was not acknowledged after the session was lost")
	// The retry of the second attempt may have been lost with the session, so that attempt can
	// repeat.
	if !c.eventually(func() bool {
		later := c.journal.attempts("m00")[3:]
		return len(later) == 0 || slices.Max(later) >= 3
	}) {
		c.fail("the attempts of the message were %v; the session was lost in the third", c.journal.attempts("m00"))
	}
	s.stop()
}

func caseReopen(c *testCase, workers int) {
	c.open(c.countingSpec())
	all := names(40)
	s := c.serve(serviceConfig{options: c.options(workers), handler: ack})
	s.awaitOpen()
	for i := range 4 {
		part := all[10*i : 10*i+10]
		c.publish(part...)
		if i%2 == 1 { // sever a busy session in odd rounds, and an idle one otherwise
			c.await(func() bool { return count(part, c.journal.mayHaveEnded) > 0 }, "no message was acknowledged after the session was lost %s", plural(i, "time"))
		} else {
			c.await(func() bool { return c.allMayHaveEnded(part) }, "not every message was acknowledged after the session was lost %s", plural(i, "time"))
		}
		c.sever()
	}
	c.await(func() bool { return c.allMayHaveEnded(all) }, "not every message was acknowledged in the end")
	c.expectConfirmedAck()
	s.stop() // messages whose ack was lost may remain in the queue
}

// expectConfirmedAck publishes one message after another until the source confirms an ack. It finds a
// source that reports every ack as lost once it has lost a session.
func (c *testCase) expectConfirmedAck() {
	c.Helper()
	var probes []string
	c.await(func() bool {
		if c.countEnded(probes) > 0 {
			return true
		}
		if c.allMayHaveEnded(probes) {
			name := fmt.Sprintf("probe-%d", len(probes))
			probes = append(probes, name)
			c.publish(name)
		}
		return false
	}, "no ack of a new message succeeded after the last lost session")
}

// caseOutOfOrder finds a source that treats an ack as cumulative, as a committed offset is.
func caseOutOfOrder(c *testCase) {
	c.variant = "after Close"
	c.checkEarlierSurvives(false)
	if c.canSever() {
		c.variant = "after a lost session"
		c.checkEarlierSurvives(true)
	}
}

// checkEarlierSurvives acknowledges the second and the fourth of four deliveries, and ends the session.
func (c *testCase) checkEarlierSurvives(sever bool) {
	c.open(c.countingSpec())
	c.publish(names(4)...)
	s := c.session()
	got := s.receive(4)
	missing := []string{nameOf(got[0].Body), nameOf(got[2].Body)}
	s.settle(settlement(got[3], settle.ActionAck))
	s.settle(settlement(got[1], settle.ActionAck))
	if sever {
		c.sever()
	}
	s.close()
	s = c.session()
	for len(missing) > 0 {
		again, err := s.tryReceive(1)
		if len(again) == 0 {
			c.fatal("%q were unsettled when later messages were acknowledged, and were not redelivered; the last error is %v", missing, err)
		}
		name := nameOf(again[0].Body)
		if i := slices.Index(missing, name); i >= 0 {
			missing = slices.Delete(missing, i, i+1)
		} else if !sever { // a lost session may lose its last acks
			c.fail("%q was acknowledged before Close and was redelivered", name)
		}
		s.settle(settlement(again[0], settle.ActionAck))
	}
	s.end()
}
