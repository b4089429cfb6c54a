package pulsar

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file reports a subscription that a check has broken during its creation; see Broker.subscribed.
//
// The broker does not reveal the damage. Its only sign is a due message that stays unacknowledged while the
// session receives nothing, and a long job of another worker looks the same. So a subscription is watched
// only if this process has found it missing, and only until it is seen to work.

// distrust makes the sessions of a subscription watch it, because it may be created just now.
func (b *Broker) distrust(topic, name string) {
	b.distrusted.Store(subscriptionID{wholeTopic(topic), name}, true)
}

// stallWatch is the state of one session's checks. Only watchPartitions uses parts and check.
type stallWatch struct {
	reporter *symptom.Reporter
	working  sync.Map // the keys are the partitions that have delivered or acknowledged a message
	parts    map[string]*watchedPart
	check    outage.Check
}

// watchedPart is a partition that has not been seen to work.
type watchedPart struct {
	acked   wire.Position // at the first check
	waiting time.Time     // since when its oldest message is known to be due; may be zero
}

var stallTask = outage.Task{Name: "checking that a new subscription delivers", Effect: "a stalled subscription is not reported"}

// checkStalls lists each watched partition whose oldest message is due as a problem. Like Depth, it must
// not join a KeyShared or Exclusive subscription.
func (c *consumer) checkStalls() {
	s := c.set
	if s.Type != Shared && s.Type != Failover || s.Broadcast || s.browsing != nil {
		return
	}
	topics, _ := c.subscribedTopics()
	if c.retries.current.Load() != nil {
		topics = append(slices.Clip(topics), s.retryTopic)
	}
	for _, topic := range topics {
		id := subscriptionID{wholeTopic(topic), s.SubscriptionName}
		if _, watched := c.broker.distrusted.Load(id); !watched {
			continue
		}
		works, err := c.checkTopic(c.linkCtx, topic)
		if c.isLost() {
			return
		}
		c.stalls.check.Record(c.linkCtx, c.logger, stallTask, err)
		if works {
			c.broker.distrusted.Delete(id)
		}
	}
	c.reportStalls()
}

// reportStalls replaces the session's finding.
func (c *consumer) reportStalls() {
	var stalled []string
	var since []time.Time
	for part, p := range c.stalls.parts {
		if !p.waiting.IsZero() {
			stalled = append(stalled, part)
			since = append(since, p.waiting)
		}
	}
	if stalled == nil {
		c.stalls.reporter.Set()
		return
	}
	slices.Sort(stalled)
	text := "A message is due, but the newly created subscription delivers nothing. Unless another worker is still " +
		"handling that message, run pulsar-admin topics unload for " + strings.Join(stalled, ", ") + "."
	c.stalls.reporter.Set(symptom.Finding{Kind: symptom.Stalled, Source: c.set.Name(), Since: slices.MinFunc(since, time.Time.Compare), Text: text})
}

// checkTopic updates the state of each partition, and reports whether all of them work.
func (c *consumer) checkTopic(ctx context.Context, topic string) (works bool, err error) {
	parts, err := c.broker.parts(ctx, topic)
	if err != nil {
		return false, err
	}
	works = true
	for _, part := range parts {
		partWorks, err := c.checkPart(ctx, part)
		if err != nil {
			return false, err
		}
		if partWorks {
			c.stalls.working.Store(part, true)
			delete(c.stalls.parts, part)
		}
		works = works && partWorks
	}
	return works, nil
}

// checkPart reports whether a partition works, and otherwise notes whether a message waits.
func (c *consumer) checkPart(ctx context.Context, part string) (works bool, err error) {
	if _, works := c.stalls.working.Load(part); works {
		return true, nil
	}
	if c.isLost() { // joining would recreate a deleted subscription
		return false, c.lostErr
	}
	ctx, cancel := context.WithTimeout(ctx, c.broker.config.OperationTimeout)
	defer cancel()
	now, err := c.broker.backlog(ctx, part, c.set.SubscriptionName, c.set.Type)
	if err != nil {
		return false, err
	}
	p := c.stalls.parts[part]
	if p == nil {
		p = &watchedPart{acked: now.acked}
		c.stalls.parts[part] = p
	}
	if now.acked != p.acked || now.acked.Entry >= 0 && !c.set.FromNow { // it has moved from where it began
		return true, nil
	}
	// While Receive is behind, this partition's first message may be among the prefetched ones.
	if p.waiting.IsZero() && now.left > 0 && len(c.messages) == 0 {
		due, err := c.broker.readDueTime(ctx, part, now.oldest())
		if err != nil {
			return false, err
		}
		if time.Since(due) > 0 {
			p.waiting = time.Now()
		}
	}
	return false, nil
}
