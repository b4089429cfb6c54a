package pulsar

import (
	"context"
	"maps"
	"strconv"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
)

// This file is about letters that were published as one, as other clients may do. A broker that keeps no account of the parts of a
// batch, which is the default (acknowledgmentAtBatchIndexLevelEnabled), hands out all of it again unless all of it is acknowledged: also
// what was sent back. So if some go and others stay, those that stay are published again behind the others, each alone,
// and the whole batch is acknowledged.

// letterBatch is a batch of which some letters were looked at.
type letterBatch struct {
	leaving int  // letters on their way
	left    bool // some have gone
	whole   bool // no other of it is to come
	staying []*delivery
}

// batchOf returns the batch of a letter; nil: it was published alone.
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

// torn reports whether the rest of the batch that came last is needed, though nothing more is to be looked at.
func (p *partWalk) torn() bool {
	b := p.batches[p.latest]
	return b != nil && !b.whole && (b.left || b.leaving > 0)
}

// stay leaves a letter where it is. The session forgets it, and so its body; it goes back with the end of the session.
func (p *partWalk) stay(d *delivery) {
	if b := p.batchOf(d); b != nil {
		b.staying = append(b.staying, d)
		return
	}
	forget(d)
}

func forget(d *delivery) {
	w := d.from.owner.work
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leave(d)
}

// finish says that no other letter of a batch is to come.
func (p *partWalk) finish(ctx context.Context, at entryID) {
	if b := p.batches[at]; b != nil {
		b.whole = true
		p.resolve(ctx, at, b)
	}
}

// resolve sees to the letters of a batch that stay, when it is known what became of the others.
func (p *partWalk) resolve(ctx context.Context, at entryID, b *letterBatch) {
	if !b.whole || b.leaving > 0 {
		return
	}
	delete(p.batches, at)
	for _, d := range b.staying {
		if b.left {
			p.add(ctx, &parting{d: d, to: p.topic})
		} else {
			forget(d)
		}
	}
}

// sameCopy is the message that takes the place of a letter that stays. It is for the subscription that is looked at alone, as counted
// copies are: the others of the topic have the original.
func sameCopy(d *delivery) *client.ProducerMessage {
	p := clean(d, 1)
	p.DisableReplication = true // so has the other cluster's
	p.Properties = maps.Clone(d.native.Properties())
	if p.Properties == nil {
		p.Properties = make(map[string]string, 2)
	}
	if !d.from.mark.on(p.Properties) {
		delete(p.Properties, PropertyAttempts) // another's count
		delete(p.Properties, settle.HeaderSnoozes)
		p.Properties[PropertyFor] = string(d.from.mark)
	}
	if d.Expires.IsZero() {
		delete(p.Properties, settle.HeaderExpires)
	}
	if p.Properties[settle.HeaderDeadAt] == "" {
		p.Properties[settle.HeaderDeadAt] = strconv.FormatInt(d.Published.UnixMilli(), 10)
	}
	return p
}
