package kafka

import (
	"fmt"
	"time"

	"github.com/settlemq/settle"
)

// This file keeps a rebalance from passing on a record that may start only once.

// deadLetterStarted dead-letters such records of the revoked partitions if their handlers have ignored
// the cancellation. It waits up to timeout for their copies, and for those of handlers that have returned.
// With NoDeadLetter, it drops the records instead.
func (c *consumer) deadLetterStarted(parts []*partition, timeout time.Duration) {
	cause := fmt.Errorf("%w: %w", settle.ErrInterrupted, errRevoked)
	var copies, unsent []*pendingCopy
	var dropped []*delivery
	c.mu.Lock()
	for _, p := range parts {
		for e := p.first; e != nil && c.lost == nil; e = e.next {
			d := e.delivery
			switch {
			case e.state != entryRunning || !d.StartsOnce():
			case d.copy != nil:
				copies = append(copies, d.copy)
			case c.reg.NoDeadLetter:
				dropped = append(dropped, d)
			case c.deadLetterTopic() != "":
				d.copy = c.newCopy(d, settle.Verdict{Action: settle.ActionDeadLetter, Cause: cause}, e.progress)
				unsent = append(unsent, d.copy)
				copies = append(copies, d.copy)
			}
		}
	}
	for _, d := range dropped {
		c.finish(d)
	}
	c.startCopies(unsent)
	c.unlock()
	if len(dropped) > 0 {
		c.reg.Logger.Warn("running records dropped", "count", len(dropped), "cause", cause)
	}
	if len(unsent) > 0 {
		c.reg.Logger.Warn("running records dead-lettered", "count", len(unsent), "cause", cause)
	}
	expired := time.After(timeout)
	for _, p := range copies {
		select {
		case <-p.done:
		case <-expired:
			return
		}
	}
}
