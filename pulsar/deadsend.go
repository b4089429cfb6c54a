package pulsar

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// This file makes true what a walk has decided: a letter is acknowledged when its copy is confirmed. Groups of them are under
// way side by side, and their number and bodies are bounded.

const (
	lettersAtOnce = 128         // in a group
	bytesAtOnce   = 4 << 20     // of its bodies, or one letter
	groupsAtOnce  = 4           // under way
	cancelGrace   = time.Second // for what is being sent when the walk is cancelled
)

// parting is a letter that is to go.
type parting struct {
	letter *deadletter.Letter // nil: the copy takes its place, see deadbatch.go
	d      *delivery
	to     string // a topic; empty: it is deleted
	alone  mark   // of the one subscription that it goes to; empty: to all of the topic
	err    error  // why it stays
	fatal  bool   // nor can any other go
}

// sendBack takes note of a letter that is to go to l.To. It came from another topic, or from that one.
func (p *partWalk) sendBack(ctx context.Context, d *delivery, l *deadletter.Letter, from string) {
	to, reason := fullName(l.To)
	switch {
	case l.To == "":
		reason = "the original topic is unknown; set Options.To"
	case reason != "":
		reason = fmt.Sprintf("invalid destination topic %q: %s", l.To, reason)
	}
	if reason != "" {
		p.stay(d)
		p.query.Tell(l, errors.New("pulsar: "+reason))
		return
	}
	c := &parting{letter: l, d: d, to: to}
	if name := subscriptionOf(l.Source); name != "" && to == from {
		c.alone = markOf(name, to)
		there, known := p.alone[c.alone]
		if !known {
			var err error
			there, err = p.broker.subscribed(ctx, to, name)
			if err != nil && classify(err, toConsume).kind == isAway {
				p.stay(d)
				p.fail(err)
				p.query.Tell(l, err)
				return
			}
			p.alone[c.alone] = there
		}
		if !there { // nobody would take it
			c.alone = ""
		}
	}
	p.add(ctx, c)
}

// add takes note of a letter that is to go.
func (p *partWalk) add(ctx context.Context, c *parting) {
	if c.letter != nil {
		if b := p.batchOf(c.d); b != nil {
			b.leaving++
		}
	}
	p.group = append(p.group, c)
	p.bytes += len(c.d.Body)
	if len(p.group) == lettersAtOnce || p.bytes >= bytesAtOnce {
		p.send(ctx)
	}
}

// send has the letters go that are noted, or tells why they stay.
func (p *partWalk) send(ctx context.Context) {
	for p.under == groupsAtOnce {
		p.tell(ctx, <-p.results)
	}
	group := p.group
	p.group, p.bytes = nil, 0
	switch {
	case len(group) == 0:
	case p.err != nil:
		for _, c := range group {
			if c.letter != nil {
				p.query.Tell(c.letter, p.err)
			}
		}
	default:
		p.under++
		go func() { // which run waits for
			p.settle(ctx, group)
			p.results <- group
		}()
	}
}

// tell says what became of a group.
func (p *partWalk) tell(ctx context.Context, group []*parting) {
	p.under--
	for _, c := range group {
		at := entryOf(c.d.native.ID())
		if c.err == nil {
			if p.open[at]--; p.open[at] == 0 {
				delete(p.open, at)
			}
		}
		if c.fatal {
			p.fail(c.err)
		}
		if c.letter == nil {
			if c.err != nil {
				p.broker.logger.Warn("pulsar: batch of dead letters only partly removed; removed ones may be listed again", "source", p.Name(), "error", c.err)
			}
			continue
		}
		b := p.batchOf(c.d)
		if b != nil {
			b.leaving--
			b.left = b.left || c.err == nil
		}
		if c.err != nil {
			p.stay(c.d)
		}
		if b != nil {
			p.resolve(ctx, at, b)
		}
		p.query.Tell(c.letter, c.err)
	}
}

// settle publishes copies, topic beside topic, and acknowledges the letters whose copies are confirmed.
func (p *partWalk) settle(ctx context.Context, group []*parting) {
	sending, cancel := ctxtime.Detach(ctx, copyGiveUp, cancelGrace)
	defer cancel()
	byTopic := make(map[string][]*parting)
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
func (p *partWalk) copy(ctx context.Context, topic string, all []*parting) {
	var made []*parting
	var copies []*client.ProducerMessage
	for _, c := range all {
		m, err := p.message(ctx, c)
		if err != nil {
			c.refuse(err)
			continue
		}
		made, copies = append(made, c), append(copies, m)
	}
	for i, err := range p.broker.copies(topic).deliver(ctx, copies) {
		made[i].refuse(err)
	}
}

// refuse says why there is no copy; nil: there is one.
func (c *parting) refuse(err error) {
	if err != nil {
		f := classify(err, toProduce)
		c.err, c.fatal = publishError(c.to, err), f.kind == isAway && !f.blocked
	}
}

// message is the copy of a letter, with its schema and the kind of its key.
func (p *partWalk) message(ctx context.Context, c *parting) (*client.ProducerMessage, error) {
	m := sameCopy(c.d)
	if c.letter != nil {
		m = backCopy(c.d, c.letter, c.alone)
		if p.query.Body != nil {
			m.Payload = body(p.query.Body)
		}
	}
	label, err := p.broker.relabel(ctx, c.d, c.to)
	if err != nil {
		return nil, err
	}
	if len(label) > 0 {
		m.Properties[clientlib.SchemaVersionProperty] = hex.EncodeToString(label)
	}
	if !maybeBytes(m.Key) {
		return m, nil
	}
	properties := c.d.native.Properties()
	kind := properties[PropertyKey]
	if kind == "" || properties[settle.HeaderDeadSource] == "" {
		kind = keyText
		if ofBytes, err := p.broker.keyOfBytes(ctx, c.d.native); err != nil {
			return nil, err
		} else if ofBytes {
			kind = keyBytes
		}
	}
	m.Properties[PropertyKey] = kind
	if kind == keyBytes {
		m.Properties[clientlib.BinaryKeyProperty] = ""
	}
	return m, nil
}

// acknowledge takes the letters off their topic that are copied, or are to be deleted.
func (p *partWalk) acknowledge(ctx context.Context, group []*parting) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.broker.config.OperationTimeout)
	defer cancel()
	p.acking.Lock()
	defer p.acking.Unlock()
	bySession := make(map[*consumer][]*parting)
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
		}
	}
}
