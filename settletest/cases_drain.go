package settletest

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// This file tests graceful shutdown: running handlers finish, and prefetched messages are released.

func caseDrainInFlight(c *testCase) {
	c.open(c.countingSpec())
	c.publish("good", "bad")
	wait := c.gate()
	var early atomic.Bool
	options := c.options(2)
	s := c.serve(serviceConfig{options: options, handler: func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		wait.pass()
		if ctx.Err() != nil {
			early.Store(true)
		}
		if nameOf(d.Body) == "bad" {
			return settle.Retry(errFault)
		}
		return settle.Ack()
	}})
	c.await(func() bool { return c.journal.runningHandlers() == 2 }, "two handlers are not running")
	s.drain()
	wait.open()
	s.stop()
	if early.Load() {
		c.fail("a handler's context ended when the drain began")
	}
	c.expectCalls(1, "good", "bad")
	for _, name := range []string{"good", "bad"} {
		for _, end := range c.journal.settlementsOf(name) {
			if end.Err != nil {
				c.fail("message %q was not settled: %v", name, end.Err)
			}
		}
	}
	if c.journal.ended("good") != 1 {
		c.fail("the message whose handler acknowledged it in the drain was not acknowledged. %s", c.journal)
	}
	c.expectRemaining(1)
	s = c.serve(serviceConfig{options: options, handler: ack})
	c.await(func() bool { return c.journal.ended("bad") > 0 }, "the message whose handler failed in the drain was not redelivered")
	s.stop()
	c.expectCalls(1, "good")
	c.expectOneFailureInDrain("bad")
	c.expectRemaining(0)
}

// expectOneFailureInDrain checks the attempts of a message that failed during a drain and was
// redelivered to the next session. The broker may first have sent the retry to the draining
// session. That session releases it, which costs an attempt if RuleReleaseFree is a gap.
func (c *testCase) expectOneFailureInDrain(name string) {
	c.Helper()
	released := c.fixture.hasGap(RuleReleaseFree) && slices.Equal(c.journal.attempts(name), []int{1, 3})
	if !c.fixture.hasGap(RuleAttempt) && !released {
		c.expectAttempts(name, 1, 2)
	}
}

func caseDrainUnstarted(c *testCase) {
	for _, batch := range []int{1, 2} {
		c.expectCalls(1, c.drainWithPrefetched(batch)...)
	}
}

// caseReleaseFree tests both ways to release an unhandled delivery: a drain and ActionRelease.
func caseReleaseFree(c *testCase) {
	for _, batch := range []int{1, 2} {
		for _, name := range c.drainWithPrefetched(batch) {
			c.expectAttempts(name, 1)
		}
	}
	c.open(c.countingSpec())
	c.publish("m00")
	s := c.session()
	for range 3 {
		d := s.receive(1)[0]
		if d.Attempt != 1 {
			c.fail("the message has attempt %d after it was released, and should have 1", d.Attempt)
		}
		s.settle(settlement(d, settle.ActionRelease))
	}
	s.end()
}

// drainWithPrefetched drains while a handler runs and other deliveries are prefetched. A second
// service then handles the rest. It returns the names of all messages.
func (c *testCase) drainWithPrefetched(batch int) []string {
	c.variant = "one by one"
	if batch > 1 {
		c.variant = "in batches"
	}
	spec := c.countingSpec()
	spec.Batch = batch
	c.open(spec)
	all := names(10)
	c.publish(all...)
	wait := c.gate()
	with := serviceConfig{options: c.options(1)}
	with.options.Prefetch = len(all)
	if batch > 1 {
		with.batch = inBatch(func(context.Context, *settle.Delivery) settle.Outcome {
			wait.pass()
			return settle.Ack()
		})
	} else {
		with.handler = func(context.Context, *settle.Delivery) settle.Outcome {
			wait.pass()
			return settle.Ack()
		}
	}
	s := c.serve(with)
	most := len(all)
	if t := s.traits(); t.Prefetch > 0 {
		most = min(most, t.Prefetch)
	}
	if most <= batch {
		c.Logf("the source takes no more than its workers can use: nothing is unstarted here")
	}
	c.await(func() bool { return c.journal.unsettled() >= most && c.journal.runningHandlers() > 0 }, "%d deliveries are not in flight", most)
	s.drain()
	wait.open()
	s.stop()
	begun := c.journal.callCount()
	if begun > batch {
		c.fatal("handlers began with %d messages, and only those running when the drain began should have. %s", begun, c.journal)
	}
	c.expectRemaining(len(all) - begun)
	s = c.serve(with)
	c.await(func() bool { return c.journal.allEnded(all) }, "prefetched messages were not redelivered after the drain")
	s.stop()
	c.expectRemaining(0)
	return all
}

// inBatch returns a batch handler that calls handler for each delivery.
func inBatch(handler settle.Handler) settle.BatchHandler {
	return func(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
		outcomes := make([]settle.Outcome, len(batch))
		for i, d := range batch {
			outcomes[i] = handler(ctx, d)
		}
		return outcomes
	}
}

func caseDrainOverstay(c *testCase) {
	c.checkDrainTimeout()
	c.checkBatchDrainTimeout()
}

// checkDrainTimeout lets the drain time out with two handlers. One returns when its context ends,
// and the other keeps running.
func (c *testCase) checkDrainTimeout() {
	c.open(c.countingSpec())
	c.publish("stays", "obeys")
	wait := c.gate()
	var cause, other atomic.Pointer[error]
	options := c.options(2)
	s := c.serve(serviceConfig{options: options, drain: 50 * time.Millisecond, handler: func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		c.awaitContextDone(ctx)
		why := context.Cause(ctx)
		if nameOf(d.Body) == "obeys" {
			other.Store(&why)
			return settle.Retry(ctx.Err())
		}
		cause.Store(&why)
		wait.pass()
		return settle.Ack()
	}})
	c.await(func() bool { return c.journal.runningHandlers() == 2 }, "two handlers are not running")
	s.cancel()
	c.expectDrainError(s.wait(), 1)
	c.await(func() bool { return cause.Load() != nil && other.Load() != nil }, "the contexts of the handlers did not end")
	for name, p := range map[string]*atomic.Pointer[error]{"stays": &cause, "obeys": &other} {
		if got := p.Load(); !errors.Is(*got, settle.ErrDraining) {
			c.fail("the context of the handler of %q did not end with ErrDraining", name)
		}
	}
	c.expectRemaining(2)
	wait.open() // the late Ack must not settle the message
	c.await(func() bool { return c.journal.runningHandlers() == 0 }, "the handler did not return")
	c.expectRemaining(2)
	s = c.serve(serviceConfig{options: options, handler: ack})
	c.await(func() bool { return c.journal.allEnded([]string{"stays", "obeys"}) }, "messages unfinished at the drain deadline were not redelivered")
	s.stop()
	c.expectCalls(2, "stays", "obeys")
	c.expectRemaining(0)
}

// expectDrainError checks that Run has counted the deliveries of the handlers that stay. It may count
// another delivery only if that missed the runtime's grace period, as on a busy machine.
func (c *testCase) expectDrainError(err error, stay int) {
	c.Helper()
	late := read(c.journal, func(j *journal) int {
		n := len(j.arrived)
		for _, s := range j.settled {
			if s.Err == nil && !errors.Is(s.Verdict.Cause, settle.ErrDraining) {
				n--
			}
		}
		return n
	})
	if drain, ok := errors.AsType[*settle.DrainError](err); !ok || drain.Unfinished < stay || drain.Unfinished > late {
		c.fatal("Run returned %v, and should return a DrainError with %d unfinished. %s", err, stay, c.journal)
	}
}

// checkBatchDrainTimeout lets the drain time out while a batch handler keeps running.
func (c *testCase) checkBatchDrainTimeout() {
	c.variant = "in batches"
	spec := c.countingSpec()
	spec.Batch = 4
	c.open(spec)
	all := names(4)
	c.publish(all...)
	wait := c.gate()
	handler := inBatch(func(context.Context, *settle.Delivery) settle.Outcome {
		wait.pass()
		return settle.Ack()
	})
	s := c.serve(serviceConfig{options: c.options(1), drain: 50 * time.Millisecond, batch: handler})
	c.await(func() bool { return c.journal.runningHandlers() > 0 }, "the handler is not running")
	s.cancel()
	err := s.wait()
	c.expectDrainError(err, c.journal.runningHandlers())
	c.expectRemaining(len(all))
	wait.open()
	c.await(func() bool { return c.journal.runningHandlers() == 0 }, "the handler did not return")
	c.expectRemaining(len(all))
	s = c.serve(serviceConfig{options: c.options(1), batch: handler})
	c.await(func() bool { return c.journal.allEnded(all) }, "messages unfinished at the drain deadline were not redelivered")
	s.stop()
	c.expectRemaining(0)
}
