package pulsar

import (
	"context"
	"maps"
	"strconv"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
)

// This file handles dead letters that were published in a batch, as other clients may do. By default
// the broker does not track acks within a batch (acknowledgmentAtBatchIndexLevelEnabled), so it
// redelivers a partly acknowledged batch in full, including redriven messages. When only some messages
// of a batch are removed, the others are therefore republished individually at the end of the topic,
// and the whole batch is acknowledged.

// letterBatch is the state of a partly processed batch. A partWalk keeps it until resolve is done.
type letterBatch struct {
	pending  int  // removals that have no result yet
	removed  bool // at least one message was removed
	complete bool // no more of its messages will arrive
	kept     []*delivery
}

// batchOf returns the batch of a dead letter, or nil if it was not published in a batch.
func (p *partWalk) batchOf(d *delivery) *letterBatch {
	id := d.native.ID()
	if id.BatchSize() <= 1 {
		return nil
	}
	b := p.batches[entryOf(id)]
	if b == nil {
		b = new(letterBatch)
		p.batches[entryOf(id)] = b
	}
	return b
}

// needsRestOfBatch reports whether the latest batch must be read to its end, even if the walk is done,
// because some of its messages are being removed.
func (p *partWalk) needsRestOfBatch() bool {
	b := p.batches[p.latest]
	return b != nil && !b.complete && (b.removed || b.pending > 0)
}

// keep leaves a dead letter on the topic. The session stops tracking it, which frees its body, and the
// broker takes it back when the session ends. In a batch, resolve decides that later.
func (p *partWalk) keep(d *delivery) {
	if b := p.batchOf(d); b != nil {
		b.kept = append(b.kept, d)
		return
	}
	untrack(d)
}

func untrack(d *delivery) {
	w := d.from.owner.tracker
	w.mu.Lock()
	defer w.mu.Unlock()
	w.finish(d)
}

// finish records that no more messages of a batch will arrive.
func (p *partWalk) finish(ctx context.Context, at entryID) {
	if b := p.batches[at]; b != nil {
		b.complete = true
		p.resolve(ctx, at, b)
	}
}

// resolve handles the kept messages of a batch once all its removals have a result. They are
// republished if any message was removed.
func (p *partWalk) resolve(ctx context.Context, at entryID, b *letterBatch) {
	if !b.complete || b.pending > 0 {
		return
	}
	delete(p.batches, at)
	for _, d := range b.kept {
		if b.removed {
			p.add(ctx, &removal{d: d, to: p.topic})
		} else {
			untrack(d)
		}
	}
}

// replacementCopy returns the message that replaces a kept dead letter. Like a counted copy, it is
// addressed to one subscription, because the topic's other subscriptions have the original.
func replacementCopy(d *delivery) *client.ProducerMessage {
	p := baseCopy(d, 1)
	p.DisableReplication = true // the other cluster's subscription has the original
	p.Properties = maps.Clone(d.native.Properties())
	if p.Properties == nil {
		p.Properties = make(map[string]string, 2)
	}
	if !d.from.target.matches(p.Properties) {
		delete(p.Properties, PropertyAttempts) // the counts belong to another subscription
		delete(p.Properties, settle.HeaderSnoozes)
		p.Properties[PropertyFor] = string(d.from.target)
	}
	if d.Expires.IsZero() {
		delete(p.Properties, settle.HeaderExpires)
	}
	if p.Properties[settle.HeaderDeadAt] == "" {
		p.Properties[settle.HeaderDeadAt] = strconv.FormatInt(d.Published.UnixMilli(), 10)
	}
	return p
}
