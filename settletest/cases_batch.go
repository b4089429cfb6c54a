package settletest

import (
	"context"
	"errors"
	"strings"

	"github.com/settlemq/settle"
)

// This file tests batch handlers.

// batchSize is the batch size of these cases, and the number of messages that they publish.
const batchSize = 8

// serveFullBatch starts a batch handler whose first call blocks until the prefetch is full, so that
// batches hold more than one delivery.
func (c *testCase) serveFullBatch(handler settle.BatchHandler) *service {
	c.Helper()
	wait := c.gate()
	options := c.options(1)
	options.Prefetch = batchSize
	s := c.serve(serviceConfig{options: options, batch: func(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
		wait.pass()
		return handler(ctx, batch)
	}})
	most := batchSize
	if t := s.traits(); t.Prefetch > 0 {
		most = min(most, t.Prefetch)
	}
	c.await(func() bool { return c.journal.unsettled() >= most }, "not %s were received", plural(most, "message"))
	wait.open()
	return s
}

func caseBatch(c *testCase) {
	spec := c.countingSpec()
	spec.Batch = batchSize
	if !c.fixture.hasGap(RuleDelay) {
		spec.Delay = c.fixture.Delay
	}
	c.open(spec)
	all := names(batchSize)
	c.publish(all...)
	// The last digit of the name selects the outcome: 0, 1 and 6 ack, 2 fails once, 3 is delayed
	// once, 4 returns no outcome once, 5 is dead-lettered and 7 fails twice.
	outcome := func(name string, nth int) settle.Outcome {
		switch last := name[len(name)-1]; {
		case last == '2' && nth == 1, last == '7' && nth <= 2:
			return settle.Retry(errFault)
		case last == '3' && nth == 1:
			return settle.RetryAfter(spec.Delay, errFault)
		case last == '4' && nth == 1:
			return settle.Outcome{}
		case last == '5' && spec.DeadLetter:
			return settle.DeadLetter(errFault)
		case last == '5':
			return settle.Drop(errFault)
		default:
			return settle.Ack()
		}
	}
	s := c.serveFullBatch(inBatch(c.scripted(outcome)))
	c.await(func() bool { return c.journal.allEnded(all) }, "not every message of the batches has ended")
	s.stop()
	for i, want := range []int{1, 1, 2, 2, 2, 1, 1, 3} {
		c.expectCalls(want, all[i])
	}
	if !c.fixture.hasGap(RuleDelay) {
		c.expectNotEarly(all[3], spec.Delay)
	}
	if spec.DeadLetter {
		c.expectDeadLetters(all[5])
	}
	c.expectRemaining(0)
}

func caseBatchLength(c *testCase) {
	for _, more := range []int{-1, 1} {
		c.checkBatchFailure(func(n int) []settle.Outcome {
			outcomes := make([]settle.Outcome, n+more)
			for i := range outcomes {
				outcomes[i] = settle.Ack()
			}
			return outcomes
		}, func(cause error) string {
			if cause == nil || !strings.Contains(cause.Error(), "outcomes") {
				return "does not say that the number of outcomes was wrong"
			}
			return ""
		})
	}
}

func caseBatchPanic(c *testCase) {
	c.checkBatchFailure(func(int) []settle.Outcome { panic(errFault) }, func(cause error) string {
		if !errors.As(cause, new(*settle.PanicError)) || !errors.Is(cause, errFault) {
			return "is not a PanicError with the panic's value"
		}
		return ""
	})
}

// checkBatchFailure checks that every message of a failed batch is retried with the right cause.
func (c *testCase) checkBatchFailure(fail func(n int) []settle.Outcome, wrong func(cause error) string) {
	spec := c.countingSpec()
	spec.Batch = batchSize
	c.open(spec)
	all := names(batchSize)
	c.publish(all...)
	seen := c.journal
	s := c.serveFullBatch(func(_ context.Context, batch []*settle.Delivery) []settle.Outcome {
		for _, d := range batch {
			if seen.handled(nameOf(d.Body)) == 1 {
				return fail(len(batch))
			}
		}
		return inBatch(ack)(context.Background(), batch)
	})
	c.await(func() bool { return c.journal.allEnded(all) }, "not every message was acknowledged after its batch failed")
	s.stop()
	for _, name := range all {
		ends := c.journal.settlementsOf(name)
		if len(ends) < 2 {
			c.fatal("message %q was settled %s, though its first batch failed. %s", name, plural(len(ends), "time"), c.journal)
		}
		for _, end := range ends[:len(ends)-1] {
			if end.Verdict.Action != settle.ActionRetry {
				c.fail("a delivery of %q whose batch failed was settled by %v", name, end.Verdict.Action)
			}
			if text := wrong(end.Verdict.Cause); text != "" {
				c.fail("the cause %v %s", end.Verdict.Cause, text)
			}
		}
	}
	c.expectRemaining(0)
}
