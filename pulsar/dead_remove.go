package pulsar

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// This file redrives and deletes dead letters. A redriven dead letter is acknowledged only after its
// copy is confirmed. Groups run concurrently, with limits on their number and size.

const (
	maxGroupLetters = 128         // dead letters per group
	maxGroupBytes   = 4 << 20     // body bytes at which a group is full
	maxGroups       = 4           // groups in flight
	cancelGrace     = time.Second // for sends in flight when the walk is cancelled
)

// removal is a dead letter to take off its topic, after publishing a copy unless it is deleted.
type removal struct {
	letter *deadletter.Letter // nil if the copy replaces a kept message; see dead_batch.go
	d      *delivery
	to     string     // the destination topic; empty to delete
	only   copyTarget // the one subscription to address; empty for all
	err    error      // why the removal failed
	fatal  bool       // the error also ends the walk
}

// redrive queues a dead letter for publishing to l.To. from is its original topic.
func (p *partWalk) redrive(ctx context.Context, d *delivery, l *deadletter.Letter, from string) {
	c := &removal{letter: l, d: d}
	var err error
	c.to, c.only, err = p.route(ctx, d, l, from)
	if err == nil {
		p.add(ctx, c)
		return
	}
	if !settle.IsPermanent(err) {
		p.fail(err)
	}
	p.keep(d)
	p.query.Tell(l, err)
}

// add queues a removal, and flushes the group when it is full.
func (p *partWalk) add(ctx context.Context, c *removal) {
	if c.letter != nil {
		if b := p.batchOf(c.d); b != nil {
			b.pending++
		}
	}
	p.group = append(p.group, c)
	p.bytes += len(c.d.Body)
	if len(p.group) == maxGroupLetters || p.bytes >= maxGroupBytes {
		p.flush(ctx)
	}
}

// flush starts the queued removals. If the walk has failed, it reports them as failed instead.
func (p *partWalk) flush(ctx context.Context) {
	for p.inFlight == maxGroups {
		p.report(ctx, <-p.results)
	}
	group := p.group
	p.group = nil
	p.bytes = 0
	switch {
	case len(group) == 0:
	case p.err != nil:
		for _, c := range group {
			if c.letter != nil {
				// The walk's error is not wrapped, because it may be the unknown result of another group.
				p.query.Tell(c.letter, fmt.Errorf("not attempted after an earlier error: %v", p.err))
			}
		}
	default:
		p.inFlight++
		go func() { // run waits for the result
			p.remove(ctx, group)
			p.results <- group
		}()
	}
}

// report records the results of a finished group and passes them to the caller of Walk.
func (p *partWalk) report(ctx context.Context, group []*removal) {
	p.inFlight--
	for _, c := range group {
		at := entryOf(c.d.native.ID())
		if c.err == nil {
			if p.unacked[at]--; p.unacked[at] == 0 {
				delete(p.unacked, at)
			}
		}
		if c.fatal {
			p.fail(c.err)
		}
		if c.letter == nil {
			p.batchErr = cmp.Or(p.batchErr, c.err)
			continue
		}
		b := p.batchOf(c.d)
		if b != nil {
			b.pending--
			b.removed = b.removed || c.err == nil
		}
		if c.err != nil {
			p.keep(c.d)
		}
		if b != nil {
			p.resolve(ctx, at, b)
		}
		p.query.Tell(c.letter, c.err)
	}
}

// remove publishes the copies of a group, concurrently per topic. It then acknowledges the dead
// letters whose copies are confirmed.
func (p *partWalk) remove(ctx context.Context, group []*removal) {
	sending, cancel := ctxtime.Detach(ctx, copyTimeout, cancelGrace)
	defer cancel()
	byTopic := make(map[string][]*removal)
	for _, c := range group {
		if c.to != "" {
			byTopic[c.to] = append(byTopic[c.to], c)
		}
	}
	var topics sync.WaitGroup
	for topic, all := range byTopic {
		topics.Go(func() { p.copy(sending, topic, all) })
	}
	topics.Wait()
	p.acknowledge(ctx, group)
}

// copy publishes the copies that go to one topic.
func (p *partWalk) copy(ctx context.Context, topic string, all []*removal) {
	var made []*removal
	var copies []*client.ProducerMessage
	for _, c := range all {
		m, err := p.buildCopy(ctx, c)
		if err != nil {
			c.setCopyError(err)
			continue
		}
		made = append(made, c)
		copies = append(copies, m)
	}
	for i, err := range p.broker.copySender(topic).deliver(ctx, copies) {
		made[i].setCopyError(err)
	}
}

// setCopyError records why the copy failed. A nil error is ignored.
func (c *removal) setCopyError(err error) {
	if err != nil {
		f := classify(err, permProduce)
		c.err = publishError(c.to, err)
		if c.letter != nil && errors.Is(c.err, settle.ErrUnconfirmed) {
			c.err = backend.UnconfirmedRedrive(c.err)
		}
		c.fatal = f.kind == kindUnavailable && !f.blocked
	}
}

// buildCopy returns the copy for a removal, with its schema version and key type.
func (p *partWalk) buildCopy(ctx context.Context, c *removal) (*client.ProducerMessage, error) {
	m := replacementCopy(c.d)
	if c.letter != nil {
		m = redriveCopy(c.d, c.letter, c.only)
		if p.query.Body != nil {
			m.Payload = nullIfEmpty(p.query.Body)
		}
	}
	version, err := p.broker.translateVersion(ctx, c.d, c.to)
	if err != nil {
		return nil, err
	}
	if len(version) > 0 {
		m.Properties[clientlib.SchemaVersionProperty] = hex.EncodeToString(version)
	}
	if !mayBeBinary(m.Key) {
		return m, nil
	}
	properties := c.d.native.Properties()
	kind := properties[PropertyKey]
	if kind == "" || properties[settle.HeaderDeadSource] == "" {
		kind = keyText
		if binary, err := p.broker.hasBinaryKey(ctx, c.d.native); err != nil {
			return nil, err
		} else if binary {
			kind = keyBytes
		}
	}
	m.Properties[PropertyKey] = kind
	if kind == keyBytes {
		m.Properties[clientlib.BinaryKeyProperty] = ""
	}
	return m, nil
}

// acknowledge acknowledges the dead letters that were copied or are to be deleted.
func (p *partWalk) acknowledge(ctx context.Context, group []*removal) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.broker.config.OperationTimeout)
	defer cancel()
	p.ackMu.Lock()
	defer p.ackMu.Unlock()
	bySession := make(map[*consumer][]*removal)
	for _, c := range group {
		if c.err == nil {
			bySession[c.d.from.owner] = append(bySession[c.d.from.owner], c)
		}
	}
	for session, all := range bySession {
		batch := make([]settle.Settlement, len(all))
		for i, c := range all {
			batch[i] = settle.Settlement{Delivery: &c.d.Delivery, Verdict: settle.Verdict{Action: settle.ActionAck}}
		}
		session.Settle(ctx, batch)
		for i, c := range all {
			c.err = batch[i].Err
			c.fatal = errors.Is(c.err, settle.ErrSessionLost)
			if copied := c.to != ""; c.err != nil && c.letter != nil && (copied || !settle.IsRefused(c.err)) {
				c.err = backend.UnconfirmedRemoval(copied, c.err)
			}
		}
	}
}
