package pulsar

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file detects messages that the broker deletes before a Broadcast subscription has read them. A
// non-durable cursor retains nothing, and the broker silently moves it past a deleted ledger.
//
// Message IDs cannot reveal that, because they do not show where a ledger ends. So while the session
// is behind, it asks the broker for the last entry. If the session later leaves that entry's ledger
// without having received the entry, there is a gap.

// gapPoll is the shortest interval between two requests for the last entries.
const gapPoll = time.Second

// gaps tracks the progress of one Broadcast session. It is safe for concurrent use.
type gaps struct {
	mu     sync.Mutex // guards topics
	topics map[string]*progress
}

// progress is the state of one topic or partition.
type progress struct {
	received entryID   // the highest so far
	expected []entryID // later entries that the broker has reported, at most one per ledger
	idle     bool      // nothing was received since the last poll
}

// receive records a message, and reports whether an expected entry before it is missing.
func (g *gaps) receive(topic string, at entryID) (missed bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.topics[topic]
	if p == nil {
		p = &progress{received: at}
		g.topics[topic] = p
	}
	p.idle = false
	if p.received.before(at) {
		p.received = at
	}
	for ; len(p.expected) > 0 && !at.before(p.expected[0]); p.expected = p.expected[1:] {
		missed = missed || p.expected[0].ledger < at.ledger
	}
	return missed
}

// expect records the last entry of a topic. It reports a gap if the topic is empty and an expected
// entry can no longer arrive. drained says that no prefetched message waits.
func (g *gaps) expect(topic string, last entryID, drained bool) (missed bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.topics[topic]
	switch n := len(p.expected); {
	case last.entry < 0 && n > 0 && drained && p.idle:
		p.expected = nil
		missed = true
	case last.entry < 0 || !p.received.before(last):
	case n > 0 && p.expected[n-1].ledger == last.ledger:
		p.expected[n-1] = last
	default:
		p.expected = append(p.expected, last)
	}
	p.idle = true
	return missed
}

// toPoll returns all topics if the session is behind, and otherwise those with expected entries.
func (g *gaps) toPoll(behind bool) []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Keys(g.topics)), func(topic string) bool {
		return !behind && len(g.topics[topic].expected) == 0
	})
}

// watchGaps polls the last entries until the session ends. It polls for at most a tenth of the time.
func (c *consumer) watchGaps() {
	for pause := gapPoll; ; {
		select {
		case <-time.After(pause):
		case <-c.lost:
			return
		}
		began := time.Now()
		for _, topic := range c.gaps.toPoll(len(c.messages) == cap(c.messages)) {
			// A failed request is repeated by the next poll.
			if last, err := c.broker.lastEntry(c.broker.ctx, topic); err == nil && c.gaps.expect(topic, last, len(c.messages) == 0) {
				c.reportGap(topic)
			}
		}
		pause = max(gapPoll, 10*time.Since(began))
	}
}

func (c *consumer) reportGap(topic string) {
	c.set.warn(fmt.Errorf("pulsar: broadcast subscription fell behind and missed messages of %s; "+
		"set a retention policy on the namespace or topic that outlasts the longest backlog", topic))
}

// lastEntry returns the last entry of a topic or partition. Its entry is negative if there is none.
// The client library's GetLastMessageIDs would call BackOffPolicyFunc, which ends the session.
func (b *Broker) lastEntry(ctx context.Context, topic string) (entryID, error) {
	ctx, cancel := context.WithTimeout(ctx, b.config.OperationTimeout)
	defer cancel()
	conn, err := b.joinNonDurable(ctx, topic, probeName(), wire.Latest)
	if err != nil {
		return entryID{}, err
	}
	defer conn.Close()
	last, _, err := conn.Positions()
	return entryID{last.Ledger, last.Entry}, err
}
