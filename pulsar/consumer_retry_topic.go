package pulsar

import (
	"context"
	"errors"
	"fmt"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// This file consumes the retry topic. Losing it revokes only the deliveries that came from it.

// errRetriesUnlinked holds back copies, because the retry topic keeps nothing if its subscription is
// missing.
var errRetriesUnlinked = errors.New("the retry topic is not subscribed yet")

// consumeRetries links the session to the retry topic, if there is one.
func (c *consumer) consumeRetries(ctx context.Context) error {
	if c.set.retryTopic == "" {
		return nil
	}
	c.retries.effect = fmt.Sprintf("retries wait until topic %q can be consumed", c.set.retryTopic)
	c.retries.urgent = true
	c.retries.open = c.linkRetries
	c.retries.onLoss = c.revokeRetries
	return c.keepLinked(ctx, &c.retries)
}

// linkRetries subscribes to the retry topic, and passes its messages to Receive. The link has the
// session's consumer name, by which a KeyShared subscription assigns the keys of each topic.
func (c *consumer) linkRetries(ctx context.Context) (*link, error) {
	s := c.set
	if err := c.broker.checkServed(ctx, s.retryTopic); err != nil {
		return nil, err
	}
	if _, seen := s.retriesSubscribed.Load(s.deadLetter); seen {
		s.reportDeleted(ctx, s.retryTopic)
		s.Broker.schemas.forget(s.retryTopic)
	}
	messages := make(chan client.ConsumerMessage)
	l, err := c.openLink(ctx, s.retryTopic, func(parts int) client.ConsumerOptions {
		options := c.options(s.retryTopic, client.SubscriptionPositionEarliest) // FromNow must not skip copies
		options.PriorityLevel = c.priority(s.retryTopic, parts)
		options.MessageChannel = messages
		options.Interceptors = client.ConsumerInterceptors{&retryInterceptor{consumer: c}}
		return options
	})
	if err != nil {
		return nil, err
	}
	s.retriesSubscribed.Store(s.deadLetter, true)
	s.deleted.Delete(s.retryTopic)
	l.start(func() { c.forward(l, messages) })
	return l, nil
}

// closedByBroker handles the loss of the consumer of a topic or partition.
func (c *consumer) closedByBroker(topic string) {
	c.set.expectSession()
	if c.set.retryTopic == "" || wholeTopic(topic) != c.set.retryTopic {
		c.lose(errDisconnected)
	} else if l := c.retries.current.Load(); l != nil {
		l.lose()
	}
}

// retryInterceptor corrects the permits of one link, which must not inherit those of an earlier one.
type retryInterceptor struct {
	*consumer
	permits clientlib.PermitCorrector
}

func (r *retryInterceptor) BeforeConsume(m client.ConsumerMessage) { r.intercept(m, &r.permits) }

// forward passes messages to Receive until the link is lost.
func (c *consumer) forward(l *link, messages <-chan client.ConsumerMessage) {
	for {
		var m client.ConsumerMessage
		select {
		case m = <-messages:
		case <-l.lost:
			return
		}
		m.Consumer = l
		select {
		case c.messages <- m:
		case <-l.lost:
			return
		}
	}
}

// isUnlinked reports whether the origin belongs to a lost link.
func (o *origin) isUnlinked() bool {
	l, ok := o.native.(*link)
	return ok && l.isLost()
}

// revokeRetries revokes the deliveries of a lost link, which the broker redelivers. They have not
// crashed the process, so their crash counts are taken back.
func (c *consumer) revokeRetries() {
	c.tracker.mu.Lock()
	revoked := c.tracker.revoke((*origin).isUnlinked)
	c.tracker.mu.Unlock()
	c.redelivery.drop((*origin).isUnlinked)
	c.reportRevoked(revoked, "the retry topic was unloaded or is unavailable")
	releases := make([]settle.Settlement, len(revoked))
	for i, d := range revoked {
		releases[i] = settle.Settlement{Delivery: &d.Delivery, Verdict: settle.Verdict{Action: settle.ActionRelease}}
	}
	c.resetCrashes(c.linkCtx, releases)
}

// checkRetryPartitions replaces the link if the retry topic's partition count has changed.
func (c *consumer) checkRetryPartitions() {
	l := c.retries.current.Load()
	if l == nil {
		return
	}
	parts, err := c.broker.parts(c.linkCtx, l.topic)
	if err != nil {
		c.logger.Debug("pulsar: partition check failed", "topic", l.topic, "error", err)
	} else if len(parts) != max(l.parts, 1) {
		l.lose()
	}
}
