package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/reason"
)

// This file publishes retry copies and dead letters. A copy can outlast its Settle call, so that an
// unavailable topic does not block the settlers. The call then fails for that delivery, and the runtime's
// retries ask for the result of the same copy. An outage therefore multiplies no copies.

const (
	// copyPatience is how long Settle waits for a new copy. A copy that takes longer is overdue.
	copyPatience = 2 * time.Second
	// briefPatience is how long Settle waits for a new copy if another copy was recently overdue. A topic
	// is then probably unavailable, and waiting copyPatience in each call would delay other settlements.
	briefPatience = 20 * time.Millisecond
	// overdueMemory is how long Settle keeps using briefPatience after it has last seen an overdue copy.
	// The runtime retries that copy's settlement more often, so the brief waits last for a whole outage.
	overdueMemory = 10 * time.Second

	// shortCause is the length of the cause in a dead letter that was too large with the whole cause.
	shortCause = 64
)

// pendingCopy is a verdict that needs a confirmed copy first. It lasts until Settle has returned its result.
type pendingCopy struct {
	delivery *delivery
	verdict  settle.Verdict
	state    progress // of a retry copy
	topic    string
	started  time.Time
	done     chan struct{} // closed when the result is applied

	// consumer.mu guards the result.
	finished bool
	err      error
}

func (p *pendingCopy) isRetry() bool { return p.verdict.Action != settle.ActionDeadLetter }

// newCopy returns the copy that a verdict needs. The caller holds mu.
func (c *consumer) newCopy(d *delivery, v settle.Verdict, state progress) *pendingCopy {
	p := &pendingCopy{delivery: d, verdict: v, state: state, topic: c.deadLetterTopic(), started: time.Now(), done: make(chan struct{})}
	if p.isRetry() {
		p.topic = c.source.RetryTopic
	}
	return p
}

// startCopies starts to publish copies, and returns how long Settle may wait for them. Each topic gets
// its own goroutine. The caller holds mu.
func (c *consumer) startCopies(copies []*pendingCopy) (patience time.Duration) {
	byTopic := make(map[string][]*pendingCopy)
	for _, p := range copies {
		byTopic[p.topic] = append(byTopic[p.topic], p)
	}
	for _, same := range byTopic {
		c.goroutines.Go(func() { c.sendCopies(same) })
	}
	switch {
	case len(copies) > 0 && time.Since(c.copyOverdue) > overdueMemory:
		return copyPatience
	case len(copies) > 0, c.stopped: // at the end of a drain, the runtime retries without backoff
		return briefPatience
	}
	return 0
}

// sendCopies publishes copies to one topic until they are confirmed or rejected, or the session closes.
func (c *consumer) sendCopies(copies []*pendingCopy) {
	timer := time.AfterFunc(c.source.Broker.config.OperationTimeout, func() { c.stallCopies(copies) })
	defer timer.Stop()
	errs := c.produceCopies(copies)

	c.mu.Lock()
	for i, p := range copies {
		p.err = c.applyCopy(p, errs[i])
		p.finished = true
	}
	c.afterSettle()
	c.unlock()
	for _, p := range copies {
		close(p.done)
	}
}

// produceCopies returns the result of publishing each of the copies, which have one topic.
func (c *consumer) produceCopies(copies []*pendingCopy) []error {
	if c.fallback != nil && !copies[0].isRetry() {
		if err := c.fallback.Provide(c.ctx); err != nil {
			return slices.Repeat([]error{err}, len(copies))
		}
	}
	b := c.source.Broker
	records := make([]*kgo.Record, len(copies))
	for i, p := range copies {
		if p.isRetry() {
			records[i] = p.delivery.retryCopy(p.state)
		} else {
			records[i] = p.delivery.deadCopy(p.verdict.Cause, reason.MaxText)
		}
	}
	ctx := c.ctx
	if copies[0].isRetry() {
		ctx = placed(ctx, c.retryPlacement())
	}
	errs := b.produce(ctx, records)
	for i, p := range copies {
		cause := p.verdict.Cause
		if !p.isRetry() && errors.Is(errs[i], kerr.MessageTooLarge) && cause != nil && len(reason.Text(cause)) > shortCause {
			errs[i] = b.produce(c.ctx, []*kgo.Record{p.delivery.deadCopy(cause, shortCause)})[0]
		}
	}
	return errs
}

// stallCopies lets a rebalance proceed without copies that are still unconfirmed.
func (c *consumer) stallCopies(copies []*pendingCopy) {
	c.mu.Lock()
	defer c.unlock()
	for _, p := range copies {
		if d := p.delivery; d.entry != nil && d.copy == p {
			d.partition.setState(d.entry, entryStalled)
		}
	}
	signal(c.quiet)
}

// applyCopy finishes the original if its copy is confirmed, and returns the result of the settlement.
// The caller holds mu.
func (c *consumer) applyCopy(p *pendingCopy, err error) error {
	d := p.delivery
	if d.copy != p { // another verdict has replaced it
		return errRevoked
	}
	d.withdrawn = false // if it was withdrawn during the copy, it now counts as revoked
	if err := c.checkOwner(d); err != nil {
		return err
	}
	refused, _ := errors.AsType[*settle.RefusedError](err)
	switch {
	case err == nil:
		c.finish(d)
		if p.isRetry() {
			c.commitBy(time.UnixMilli(p.state.due))
			c.warnOfDeletion(p.topic, time.Now(), p.state.due, p.verdict.Delay)
		}
		return nil
	case refused != nil && p.isRetry(): // the ledger can hold it too
		c.postpone(d, p.state, p.verdict.Delay)
		c.notify(settle.Notice{Kind: settle.NoticeRefused, Delivery: &d.Delivery, Err: refused})
		return nil
	}
	d.partition.setState(d.entry, entryStalled)
	if refused != nil { // without the mark of a permanent error, so that the runtime parks it
		return refused
	}
	return fmt.Errorf("cannot publish the copy: %w", err)
}

// awaitCopies sets the result of each settlement from its copy. One that is still being published after
// patience gets an error that the runtime retries.
func (c *consumer) awaitCopies(ctx context.Context, copies map[*settle.Settlement]*pendingCopy, patience time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for _, p := range copies {
		select {
		case <-p.done:
		case <-ctx.Done():
		}
	}
	b := c.source.Broker
	c.mu.Lock()
	defer c.unlock()
	for s, p := range copies {
		if p.finished {
			s.Err = p.err
			p.delivery.copy = nil
			continue
		}
		if time.Since(p.started) >= copyPatience {
			c.copyOverdue = time.Now()
		}
		if s.Err = c.checkOwner(p.delivery); s.Err == nil {
			s.Err = fmt.Errorf("the copy is still being published: %w", b.publishError(p.topic, b.producer.unconfirmed(ctx)))
		}
	}
}
