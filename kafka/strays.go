package kafka

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file gets strays to the right handler. A stray is a copy in the retry or redrive topic that is
// for this group, but comes from a topic that this subscription does not consume. Skipping it would lose
// it, because the group has one offset for all its subscriptions. So it stays in the ledger, and this
// consumer unsubscribes from its topic for a while, so that the right subscription gets the partition.

// headerSources lists the source topics of the subscription that wrote a copy, separated by commas.
const headerSources = "x-settle-sources"

// copyOrigin is where a copy comes from.
type copyOrigin struct {
	topic   string
	sources string // headerSources; empty if the copy lacks that header
}

func (s *Subscription) hasSource(topic string) bool {
	return topic == s.Topic || slices.Contains(s.Topics, topic)
}

func copyOriginOf(r *kgo.Record) copyOrigin {
	target := lastHeader(r, HeaderFor)
	return copyOrigin{topic: target[strings.LastIndexByte(target, '@')+1:], sources: lastHeader(r, headerSources)}
}

// isStray reports whether a record of p may belong to another subscription. The caller holds mu.
func (c *consumer) isStray(p *partition, r *kgo.Record) bool {
	if !p.holdsCopies {
		return false
	}
	own, _ := p.addressee(r)
	origin := copyOriginOf(r)
	return own && c.topics[origin.topic] == nil && !c.adopted[origin] && checkTopicName(origin.topic) == ""
}

// holdStray keeps e in the ledger without delivering it. The caller holds mu.
func (c *consumer) holdStray(p *partition, e *entry) {
	p.detach(e)
	p.setState(e, entryStray)
	p.changes++
}

// strays iterates over the strays of all partitions. The caller holds mu.
func (c *consumer) strays(yield func(*partition, *entry) bool) {
	for _, p := range c.partitions {
		for e := p.first; e != nil && p.counts[entryStray] > 0; e = e.next {
			if e.state == entryStray && !yield(p, e) {
				return
			}
		}
	}
}

// runStrays checks the strays of one topic until the session ends.
func (c *consumer) runStrays(holder string) {
	turn := c.source.sessionTimeout() / 3
	for ctxtime.Sleep(c.ctx, turn/10+rand.N(turn/10)) { // random, so that members rarely yield together
		if turns := c.checkStrays(holder); turns > 0 {
			c.yield(holder, time.Duration(turns)*turn)
		}
	}
}

// checkStrays delivers the strays in a topic that turn out to be this subscription's own, and reports
// the others. If another member can handle those, it returns the number of members that may get their
// partition first, including this one.
func (c *consumer) checkStrays(holder string) (turns int) {
	origins := make(map[copyOrigin]bool)
	c.mu.Lock()
	for p, e := range c.strays {
		if p.topic == holder {
			origins[copyOriginOf(e.record)] = true
		}
	}
	c.unlock()
	if len(origins) == 0 {
		return 0
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.source.Broker.config.OperationTimeout)
	defer cancel()
	members, err := c.source.readMembers(ctx)
	if err == nil && countSubscribers(members, holder) == 0 || c.ctx.Err() != nil { // a rebalance hides the members' topics
		return 0
	}
	for origin := range origins {
		unclaimed := err == nil && countSubscribers(members, origin.topic) == 0
		if unclaimed && (c.source.succeeds(origin) || c.isAbandoned(ctx, origin.topic)) {
			c.adopt(origin)
			continue
		}
		c.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf(
			"kafka: copies from topic %q wait in topic %q for a subscription that consumes both; "+
				"give each subscription its own RetryTopic and RedriveTopic; to handle them here, add their topic to Topics, "+
				"or delete the group's offsets for it", origin.topic, holder)})
		if able := countSubscribers(members, holder, origin.topic); able > 0 {
			turns = max(turns, countSubscribers(members, holder)-able)
		}
	}
	return turns
}

// countSubscribers counts the members that consume all the topics.
func countSubscribers(members []groupMember, topics ...string) (n int) {
	for _, m := range members {
		lacks := func(topic string) bool { return !slices.Contains(m.topics, topic) }
		if !slices.ContainsFunc(topics, lacks) {
			n++
		}
	}
	return n
}

// yield unsubscribes from a topic for some time, unless records of that topic are being handled.
func (c *consumer) yield(topic string, absence time.Duration) {
	owned := func(p *partition) bool { return p.topic == topic }
	busy := func(p *partition) bool { return owned(p) && p.counts[entryRunning]+p.counts[entryReady] > 0 }
	if c.hasPartition(busy) {
		return
	}
	c.client.PurgeTopicsFromConsuming(topic)
	for ctxtime.Sleep(c.ctx, absence) {
		if !c.hasPartition(owned) { // the client fetches a partition again only after a new assignment
			c.client.AddConsumeTopics(topic)
			return
		}
	}
}

func (c *consumer) hasPartition(match func(*partition) bool) bool {
	c.mu.Lock()
	defer c.unlock()
	return slices.ContainsFunc(c.partitions, match)
}

// succeeds reports whether s counts as a later version of the subscription that wrote a copy. It does
// if they have a source topic in common, or if the copy does not say.
func (s *Subscription) succeeds(origin copyOrigin) bool {
	return origin.sources == "" || slices.ContainsFunc(strings.Split(origin.sources, ","), s.hasSource)
}

// isAbandoned reports whether the group is known to have no offsets for a topic.
func (c *consumer) isAbandoned(ctx context.Context, topic string) bool {
	b := c.source.Broker
	if _, err := b.describeTopic(ctx, c.source.Name(), "", topic); err != nil { // the offsets of a forbidden topic are hidden
		return errors.Is(err, kerr.UnknownTopicOrPartition)
	}
	commits, err := kadm.NewClient(b.client).FetchOffsets(ctx, c.source.Group)
	return err == nil && len(commits[topic]) == 0
}

// adopt delivers the copies with an origin from now on.
func (c *consumer) adopt(origin copyOrigin) {
	c.mu.Lock()
	defer c.unlock()
	c.adopted[origin] = true
	for p, e := range c.strays {
		if copyOriginOf(e.record) == origin {
			p.schedule(e)
		}
	}
	signal(c.deliverable)
}
