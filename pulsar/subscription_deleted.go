package pulsar

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file detects deleted topics and subscriptions. On a deletion the broker closes the consumer,
// just as when it unloads a topic, and recreates both for the next session. Deleting the dead-letter
// subscription closes nothing, so that subscription is polled.

// reportDeleted reports each topic of an earlier session that no longer exists or has lost the
// subscription, once per deletion. A deletion goes unnoticed if the broker does not respond.
// After a deletion, it returns when the caller may subscribe again.
func (s *settings) reportDeleted(ctx context.Context, topics ...string) {
	missing := false
	for _, topic := range topics {
		var exists, stored bool
		err := whenReady(ctx, s.Broker.config.OperationTimeout, func() (err error) {
			if exists, err = s.Broker.exists(ctx, topic); exists {
				stored, err = s.Broker.subscribed(ctx, topic, s.SubscriptionName)
			}
			if hasServerError(err, wire.TopicNotFound, "") { // partitions are deleted before their topic
				exists = false
				err = nil
			}
			return err
		})
		if isMissing(stored, err) {
			missing = true
			s.Broker.distrust(topic, s.SubscriptionName)
		}
		format := "topic %q was deleted with its messages; the subscription restarts when the topic is recreated"
		switch {
		case err != nil, exists && stored:
			continue
		case !exists:
		case s.FromNow && topic != s.retryTopic:
			format = "the subscription on topic %q was deleted, or the topic was recreated; its backlog is lost and it receives messages published from now on"
		default:
			format = "the subscription on topic %q was deleted, or the topic was recreated; it restarts from the oldest message, which may be a duplicate"
		}
		if _, reported := s.deleted.LoadOrStore(topic, true); !reported {
			s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("%s: "+format, s.Name(), topic)})
		}
	}
	if missing {
		awaitChecks(ctx)
	}
}

// isMissing reports whether the result of Broker.subscribed means that there is no durable subscription.
// The name is busy while another process makes the same check.
func isMissing(stored bool, err error) bool { return !stored && (err == nil || isConsumerBusy(err)) }

// awaitChecks delays the recreation of a subscription. All workers check for it at about the same time,
// and a check can break a subscription that is being created; see Broker.subscribed. The broker does not
// report when it has cleaned up after a check.
func awaitChecks(ctx context.Context) { ctxtime.Sleep(ctx, typePause) }

// readyPause is the interval between requests to a broker that is not ready.
const readyPause = 100 * time.Millisecond

// whenReady repeats a request, up to the timeout, while the broker responds with a temporary error.
// The broker does that while it deletes a topic. Subscribing a moment later would recreate the topic
// and hide the deletion.
func whenReady(ctx context.Context, timeout time.Duration, request func() error) error {
	for began := time.Now(); ; {
		err := request()
		if f := classify(err, permConsume); f.kind != kindUnavailable || f.code == "" || time.Since(began) >= timeout || !ctxtime.Sleep(ctx, readyPause) {
			return err
		}
	}
}

// ensureDeadLetterSubscription recreates the dead-letter subscription if it is missing, and reports
// that. The subscription may have no consumer, so the check also keeps the broker from deleting it as
// unused (subscriptionExpirationTimeMinutes).
func (c *consumer) ensureDeadLetterSubscription(at *hostClients) {
	s := c.set
	topic := c.deadLetterTopic()
	if topic == "" || s.NoDeadLetterSubscription {
		return
	}
	there, err := s.Broker.subscribed(s.Broker.ctx, topic, s.deadLetterSubscription())
	if isMissing(there, err) {
		awaitChecks(s.Broker.ctx)
	}
	to := s.Broker.copySender(topic)
	if err == nil {
		_, err = to.ready(s.Broker.ctx) // fails for a terminated topic; see sender.connect
	}
	if err == nil {
		err = to.ensureRetainers(at)
	}
	switch {
	case err != nil:
		c.logger.Debug("pulsar: dead-letter subscription check failed", "topic", topic, "error", err)
	case !there:
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf(
			"%s: dead-letter topic %q: subscription %q was deleted and has been recreated; dead letters may be lost", s.Name(), topic, s.deadLetterSubscription())})
	}
}
