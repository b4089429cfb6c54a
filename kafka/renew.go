package kafka

import (
	"cmp"
	"container/heap"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file keeps waiting records from being lost to retention. A record that has reached half of its
// topic's retention is renewed: a copy in RetryTopic, with the same counts and due time, replaces it.
// Without RetryTopic, a deleted record waits in memory, and is dead-lettered if its partition moves first.

// minRenewalInterval is also the pause after a renewal, which makes space in a ledger for more old records.
const minRenewalInterval = 100 * time.Millisecond

var (
	renewalTask = outage.Task{Name: "renewing waiting records", Effect: "retention can delete them before they are due"}
	errDeleted  = errors.New("kafka: the broker deleted the record while it waited; raise the topic's retention, or use shorter delays")
)

// runRenewals renews records until the session ends.
func (c *consumer) runRenewals() {
	interval := c.source.sessionTimeout() / 3
	for _, t := range c.topics {
		if t.retention >= 0 && t.retention/10 < interval.Milliseconds() {
			interval = max(time.Duration(t.retention/10)*time.Millisecond, minRenewalInterval)
		}
	}
	var renewals outage.Check
	for pause := minRenewalInterval; ctxtime.Sleep(c.ctx, pause); {
		now := time.Now().UnixMilli()
		moved, err := c.moveWaiting(c.ctx, func(p *partition, e *entry) bool {
			return c.lost == nil && !c.stopped && p.phase == phaseOwned && p.needsRenewal(e, now)
		})
		renewals.Record(c.ctx, c.reg.Logger, renewalTask, err)
		if pause = min(2*pause, interval); moved > 0 {
			pause = minRenewalInterval
		}
	}
}

// needsRenewal reports whether e waits for a delay, and is old or already deleted. A suspect is left out,
// because a copy cannot hold its crash count.
func (p *partition) needsRenewal(e *entry, now int64) bool {
	if e.state != entryWaiting || e.due <= now || e.crashes >= backend.SuspectCrashes {
		return false
	}
	age := now - e.record.Timestamp.UnixMilli()
	return e.offset < p.deletedEnd || p.expiresBy(e.record.Timestamp, now+age)
}

// rescueDeleted copies the records that exist only in memory, before their partitions are given up. It
// also waits for a running renewal, whose originals the last commit must not list.
func (c *consumer) rescueDeleted(ctx context.Context, givesUp func(*partition) bool) {
	if c.source.RetryTopic == "" && c.reg.DeadLetter == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, c.lookupTimeout())
	defer cancel()
	var starts kadm.ListedOffsets
	if topics := c.topicsPastRetention(givesUp); len(topics) > 0 { // the watcher may not have seen a deletion yet
		starts, _ = kadm.NewClient(c.source.Broker.client).ListStartOffsets(ctx, topics...)
	}
	moved, err := c.moveWaiting(ctx, func(p *partition, e *entry) bool {
		deleted := e.offset < max(p.deletedEnd, starts[p.topic][p.number].Offset)
		return deleted && givesUp(p) && e.record != nil && e.delivery == nil && e.state != entryStray
	})
	if moved > 0 && c.source.RetryTopic == "" {
		c.reg.Logger.Warn("waiting records dead-lettered", "count", moved, "cause", errDeleted)
	}
	if err != nil && c.ctx.Err() == nil {
		c.reg.Logger.Warn("cannot copy waiting records before giving up their partitions", "error", err)
	}
}

// topicsPastRetention returns the topics of the partitions whose oldest unfinished record may be deleted.
func (c *consumer) topicsPastRetention(match func(*partition) bool) (topics []string) {
	now := time.Now().UnixMilli()
	c.mu.Lock()
	defer c.unlock()
	for _, p := range c.partitions {
		if e := p.first; e != nil && e.record != nil && match(p) && p.expiresBy(e.record.Timestamp, now) && !slices.Contains(topics, p.topic) {
			topics = append(topics, p.topic)
		}
	}
	return topics
}

// moveWaiting replaces entries that have no delivery by copies in RetryTopic, or else by dead letters.
// It calls selects with mu held. An entry whose copy fails keeps waiting.
func (c *consumer) moveWaiting(ctx context.Context, selects func(*partition, *entry) bool) (moved int, err error) {
	select {
	case c.moveTurn <- struct{}{}:
		defer func() { <-c.moveTurn }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	var originals []*delivery
	var copies []*kgo.Record
	c.mu.Lock()
	for _, p := range c.partitions {
		for e := p.first; e != nil; e = e.next {
			if selects(p, e) {
				d, copied := c.startMove(p, e)
				originals = append(originals, d)
				copies = append(copies, copied)
			}
		}
		if p.counts[entryMoving] > 0 {
			p.timers = slices.DeleteFunc(p.timers, func(t timer) bool { return t.entry.state != entryWaiting })
			heap.Init(&p.timers)
		}
	}
	c.unlock()
	if len(copies) == 0 {
		return 0, nil
	}
	errs := c.source.Broker.produce(placed(ctx, c.retryPlacement()), copies)

	c.mu.Lock()
	defer c.unlock()
	for i, d := range originals {
		switch p := d.partition; {
		case d.entry.state != entryMoving: // its partition was dropped or truncated
		case errs[i] != nil:
			p.schedule(d.entry)
		default:
			p.unlink(d.entry)
			p.uncommitted++
			moved++
		}
	}
	signal(c.commitNow)
	signal(c.deliverable)
	return moved, cmp.Or(errs...)
}

// startMove returns the copy of e, and e as a delivery that the runtime never sees. The caller holds mu.
func (c *consumer) startMove(p *partition, e *entry) (*delivery, *kgo.Record) {
	new(deliveryMaker).make(c, p, e, 1)
	d := e.delivery
	e.delivery = nil
	p.setState(e, entryMoving)
	if c.source.RetryTopic != "" {
		return d, d.retryCopy(e.progress)
	}
	d.Attempt-- // the next attempt has not started
	return d, d.deadCopy(errDeleted, reason.MaxText)
}
