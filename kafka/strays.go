package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

// This file keeps strays from the handler. A stray is a copy in the retry or redrive topic that is for
// this group, but comes from a topic of another subscription. Skipping it would lose it, because the
// group has one offset for both. So it stays in the ledger until the right subscription owns its
// partition, as after a rolling deploy that adds a topic.

// checkSharedCopies returns a ConfigError if s and another subscription would get each other's copies.
// Subscriptions with a source topic in common are versions of the same subscription.
func (s *Subscription) checkSharedCopies(other *Subscription) error {
	if s.Group != other.Group || slices.ContainsFunc(other.sourceTopics(), s.hasSource) {
		return nil
	}
	for _, use := range s.topicUses("") {
		if use.copies && (use.name == other.RetryTopic || use.name == other.RedriveTopic) {
			return s.invalid(use.setting,
				fmt.Sprintf("the group's subscription to %q also uses topic %q, so each would get the other's records", other.Place().Queue, use.name),
				"give each subscription its own topic, or consume all source topics in one subscription with Topics")
		}
	}
	return nil
}

func (s *Subscription) hasSource(topic string) bool {
	return topic == s.Topic || slices.Contains(s.Topics, topic)
}

// addressedTopic returns the topic in the HeaderFor of a copy.
func addressedTopic(r *kgo.Record) string {
	target := lastHeader(r, HeaderFor)
	return target[strings.LastIndexByte(target, '@')+1:]
}

// isStray reports whether a record of p may belong to another subscription. The caller holds mu.
func (c *consumer) isStray(p *partition, r *kgo.Record) bool {
	if !p.holdsCopies {
		return false
	}
	own, _ := p.addressee(r)
	origin := addressedTopic(r)
	return own && c.topics[origin] == nil && !c.adopted[origin] && checkTopicName(origin) == ""
}

// holdStray keeps e in the ledger without delivering it. The caller holds mu.
func (c *consumer) holdStray(p *partition, e *entry) {
	if p.counts[entryStray] == 0 {
		signal(c.assigned)
	}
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

// checkStrays reports the strays. It delivers those that no other subscription can be waiting for, as
// after their topic was deleted, or was mirrored under another name.
func (c *consumer) checkStrays() {
	holders := make(map[string]string) // by original topic
	c.mu.Lock()
	for p, e := range c.strays {
		holders[addressedTopic(e.record)] = p.topic
	}
	c.unlock()
	for origin, holder := range holders {
		if c.isAbandoned(origin) {
			c.adopt(origin)
		} else if c.ctx.Err() == nil {
			c.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf(
				"kafka: copies from topic %q wait in topic %q, because this subscription does not consume their topic; "+
					"give each subscription its own RetryTopic and RedriveTopic; to handle them here, add their topic to Topics, "+
					"or delete the group's offsets for it", origin, holder)})
		}
	}
}

// isAbandoned reports whether the group is known to have no offsets for a topic.
func (c *consumer) isAbandoned(topic string) bool {
	b := c.source.Broker
	ctx, cancel := context.WithTimeout(c.ctx, b.config.OperationTimeout)
	defer cancel()
	if _, err := b.describeTopic(ctx, c.source.Name(), "", topic); err != nil { // the offsets of a forbidden topic are hidden
		return errors.Is(err, kerr.UnknownTopicOrPartition)
	}
	commits, err := kadm.NewClient(b.client).FetchOffsets(ctx, c.source.Group)
	return err == nil && len(commits[topic]) == 0
}

// adopt delivers the copies from a topic from now on.
func (c *consumer) adopt(origin string) {
	c.mu.Lock()
	defer c.unlock()
	c.adopted[origin] = true
	for p, e := range c.strays {
		if addressedTopic(e.record) == origin {
			p.schedule(e)
		}
	}
	signal(c.deliverable)
}
