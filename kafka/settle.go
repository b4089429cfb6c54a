package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// This file applies verdicts to the partitions. The next commit makes them durable.

var errRevoked = fmt.Errorf("kafka: the partition has moved to another consumer, or the delivery is already settled: %w", settle.ErrLeaseLost)

// Settle implements settle.Consumer.
func (c *consumer) Settle(ctx context.Context, batch []settle.Settlement) {
	copies := make(map[*settle.Settlement]*pendingCopy)
	var unsent []*pendingCopy
	c.mu.Lock()
	for i := range batch {
		s := &batch[i]
		d, _ := s.Delivery.Native.(*delivery)
		if d != nil && d.owner == c && d.copy != nil && d.copy.verdict.Action == s.Verdict.Action {
			copies[s] = d.copy
			continue
		}
		if s.Err = c.checkOwner(d); s.Err != nil {
			continue
		}
		d.copy = nil
		if d.withdrawn {
			d.withdrawn = false
		} else if state, needsCopy := c.apply(d, s); needsCopy {
			d.copy = c.newCopy(d, s.Verdict, state)
			copies[s] = d.copy
			unsent = append(unsent, d.copy)
		}
	}
	patience := c.startCopies(unsent)
	c.afterSettle()
	c.unlock()
	if len(copies) > 0 {
		c.awaitCopies(ctx, copies, patience)
	}
	if c.reg.MaxCrashes > 0 {
		c.commitSuspects(ctx, batch)
	}
}

// checkOwner returns an error unless this session can settle d. The caller holds mu.
func (c *consumer) checkOwner(d *delivery) error {
	switch {
	case c.lost != nil:
		return c.lost
	case d == nil || d.owner != c || d.entry == nil && !d.withdrawn:
		return errRevoked
	}
	return nil
}

// afterSettle wakes the goroutines that settlements concern. The caller holds mu.
func (c *consumer) afterSettle() {
	signal(c.deliverable)
	signal(c.quiet)
	if 2*c.sinceCommit >= c.maxUncommitted {
		signal(c.commitNow)
	}
}

// apply applies the verdict of s, unless that needs a copy. The caller holds mu.
func (c *consumer) apply(d *delivery, s *settle.Settlement) (state progress, needsCopy bool) {
	p := d.partition
	v := &s.Verdict
	p.setState(d.entry, entryRunning)
	p.setCrashes(d.entry, d.crashes)
	state = d.entry.progress
	// If a rebalance has cancelled the handler, its failure does not count, and the next owner gets the
	// record. A record that starts only once must not reach that owner.
	stands := v.Action == settle.ActionAck || v.Action == settle.ActionDrop || v.Action == settle.ActionDeadLetter && d.StartsOnce()
	if !stands && (p.phase == phaseExpired || d.failedWithBatch(v)) {
		d.release()
		s.Err = errRevoked
		return state, false
	}
	switch operationFor(*v, !c.reg.NoDeadLetter) {
	case opFinish:
		c.finish(d)
	case opRelease:
		d.release()
	case opDeadLetter:
		if needsCopy = c.deadLetterTopic() != ""; !needsCopy {
			p.setState(d.entry, entryStalled) // so that a rebalance does not wait for it
			s.Err = settle.ErrNoDeadLetter
		}
	case opPostpone:
		state = state.after(v)
		// A suspect stays in the ledger, because the next crash could duplicate it during the move.
		needsCopy = state.crashes < backend.SuspectCrashes && c.movesToRetryTopic(d, state.due, v.Delay)
		if !needsCopy {
			c.postpone(d, state, v.Delay)
		}
	default:
		d.release()
		s.Err = settle.Permanent(fmt.Errorf("kafka: the action %q is not supported", v.Action))
	}
	return state, needsCopy
}

// failedWithBatch reports whether v is a failure after the handler was cancelled for a lost lease. A
// batch has one context, so the revocation of one partition also cancels its records of the others.
func (d *delivery) failedWithBatch(v *settle.Verdict) bool {
	failed := v.Action == settle.ActionRetry || v.Action == settle.ActionDeadLetter
	return failed && errors.Is(context.Cause(d.Context()), settle.ErrLeaseLost)
}

// after returns the state of a record after a retry or a snooze.
func (p progress) after(v *settle.Verdict) progress {
	switch {
	case v.Action == settle.ActionRetry:
		p.failures = min(p.failures, math.MaxInt32-1) + 1
	case !v.Deferred:
		p.snoozes = min(p.snoozes, math.MaxInt32-1) + 1
	}
	if !v.Deferred {
		p.crashes = 0
	}
	if v.Delay > 0 {
		p.due = time.Now().Add(v.Delay).UnixMilli() + 1 // rounded up
	}
	return p
}

// movesToRetryTopic reports whether d waits in the retry topic instead of its ledger. A crowded ledger of
// the retry topic is a reason only if that has ranges, because the copy could otherwise end up behind much
// longer delays. The caller holds mu.
func (c *consumer) movesToRetryTopic(d *delivery, due int64, delay time.Duration) bool {
	p := d.partition
	overflows := (p.crowded(c.capacity()) || p.memoryCrowded(d.record)) && (p.topic != c.source.RetryTopic || c.hasRanges())
	return c.source.RetryTopic != "" && delay > 0 &&
		(delay >= cmp.Or(c.source.LongDelay, defaultLongDelay) || p.expiresBy(d.record.Timestamp, due) || overflows)
}

// finish ends a delivery and its entry. The caller holds mu.
func (c *consumer) finish(d *delivery) {
	d.partition.finish(d.entry)
	d.entry = nil
	d.partition.uncommitted++
	c.sinceCommit++
}

// postpone ends a delivery, and keeps its entry in a new state. The caller holds mu.
func (c *consumer) postpone(d *delivery, state progress, delay time.Duration) {
	p := d.partition
	c.warnOfDeletion(d.record.Topic, d.record.Timestamp, state.due, delay)
	p.requeue(d.entry, state)
	if d.entry.state == entryUnsaved {
		c.commitBy(time.Now().Add(delay))
	}
	d.entry = nil
	p.uncommitted++
	c.sinceCommit++
}

// release ends a delivery, and keeps its entry unchanged. The caller holds consumer.mu.
func (d *delivery) release() {
	d.partition.setCrashes(d.entry, d.crashes)
	d.partition.requeue(d.entry, d.entry.progress)
	d.entry = nil
}
