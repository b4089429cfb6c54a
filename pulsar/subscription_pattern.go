package pulsar

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file implements Subscription.TopicPattern. The client library's pattern consumer is not used:
// it only logs discovery errors, and it would consume the subscription's own dead-letter topic.

const (
	defaultNamespace         = "public/default"
	defaultDiscoveryInterval = 10 * time.Second
	minDiscoveryInterval     = 100 * time.Millisecond
)

// Topics returns the full names of the persistent topics in a namespace, sorted. The namespace is
// "tenant/namespace"; an empty string means "public/default". A partitioned topic is listed once,
// and Pulsar's system topics are omitted. The role needs the consume permission on the namespace.
// The broker may report a missing namespace as an empty one.
func (b *Broker) Topics(ctx context.Context, namespace string) ([]string, error) {
	namespace = cmp.Or(namespace, defaultNamespace)
	if !namespaceName.MatchString(namespace) {
		return nil, fmt.Errorf(`pulsar: invalid namespace %q: use the form "tenant/namespace"`, namespace)
	}
	topics, err := query(ctx, b, func(conn *wire.Conn) ([]string, error) { return conn.Topics(namespace) })
	if err != nil {
		return nil, fmt.Errorf("pulsar: list topics of namespace %q: %w", namespace, err)
	}
	topics = slices.DeleteFunc(topics, isSystemTopic)
	for i := range topics {
		topics[i] = wholeTopic(topics[i])
	}
	slices.Sort(topics)
	return slices.Compact(topics), nil
}

var namespaceName = regexp.MustCompile(`^[-=:.\w]+/[-=:.\w]+$`)

// isSystemTopic reports whether the broker keeps its own data in a topic.
func isSystemTopic(topic string) bool {
	return strings.Contains(topic, "/__") || strings.HasSuffix(wholeTopic(topic), "__transaction_pending_ack")
}

// topicPattern selects topics in one namespace.
type topicPattern struct {
	namespace string
	name      *regexp.Regexp // matches the whole name, without the namespace
}

// matches reports whether the pattern selects the topic with the given full name.
func (p *topicPattern) matches(topic string) bool {
	name, inNamespace := strings.CutPrefix(topic, persistent+p.namespace+"/")
	return inNamespace && p.name.MatchString(name)
}

// parsePattern parses Subscription.TopicPattern, or returns the reason why it is invalid.
func parsePattern(pattern string) (p *topicPattern, reason string) {
	p = &topicPattern{namespace: defaultNamespace}
	expr, qualified := strings.CutPrefix(pattern, persistent)
	if strings.Contains(expr, "://") {
		return nil, "only persistent:// topics are supported"
	}
	if qualified || strings.Contains(expr, "/") {
		parts := strings.SplitN(expr, "/", 3)
		if len(parts) < 3 || !namespaceName.MatchString(parts[0]+"/"+parts[1]) {
			return nil, "it does not start with a literal tenant and namespace"
		}
		p.namespace = parts[0] + "/" + parts[1]
		expr = parts[2]
	}
	if expr == "" {
		return nil, "the regular expression is empty"
	}
	_, err := regexp.Compile(expr)
	if err == nil {
		p.name, err = regexp.Compile(`^(?:` + expr + `)$`)
	}
	if err != nil {
		return nil, err.Error()
	}
	return p, ""
}

// matchingTopics lists the topics that match the pattern, except those that the subscription adds.
func (s *settings) matchingTopics(ctx context.Context) ([]string, error) {
	topics, err := s.Broker.Topics(ctx, s.pattern.namespace)
	added := []string{wholeTopic(s.deadLetter), s.retryTopic, s.crashLogTopic()}
	return slices.DeleteFunc(topics, func(topic string) bool {
		return !s.pattern.matches(topic) || slices.Contains(added, topic)
	}), err
}

// resolvePattern sets the topics that a new session starts with.
func (s *settings) resolvePattern(ctx context.Context) error {
	topics, err := s.matchingTopics(ctx)
	if err != nil {
		return s.openError("TopicPattern", err)
	}
	if s.openedBefore() {
		// The last session may have ended because a topic is being deleted. It is still listed for a
		// moment, and subscribing would create it again.
		topics = slices.DeleteFunc(topics, func(topic string) bool {
			var exists bool
			err := whenReady(ctx, s.Broker.config.OperationTimeout, func() (err error) {
				exists, err = s.Broker.subscribable(ctx, topic)
				return err
			})
			return err == nil && !exists
		})
	}
	if len(topics) == 0 {
		s.warn(fmt.Errorf("pulsar: TopicPattern %q matches no topic yet; check the namespace, and that the regular expression matches the whole topic name", s.TopicPattern))
	}
	s.topics = topics
	return nil
}

// warnLiteralPatterns warns about topic names that were probably meant as a pattern or a list.
// Pulsar accepts such names, so they are not an error.
func (s *settings) warnLiteralPatterns() {
	if s.pattern != nil {
		return
	}
	for _, topic := range s.configuredTopics() {
		switch {
		case strings.ContainsAny(topic, `*?+|^$\[](){}`):
			s.warn(fmt.Errorf("pulsar: topic %q looks like a pattern but is used as a literal name; set Subscription.TopicPattern to match several topics", topic))
		case strings.Contains(topic, ","):
			s.warn(fmt.Errorf("pulsar: topic %q looks like a list but is used as a literal name; set Subscription.Topics to consume several topics", topic))
		}
	}
}

// warn reports a condition that does not stop the subscription.
func (s *settings) warn(err error) {
	s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: err})
}

// discoverTopics adds new matching topics to the session until it ends. Running handlers are not
// disturbed.
func (c *consumer) discoverTopics() {
	ctx, cancel := context.WithCancel(c.broker.ctx)
	defer cancel()
	c.broker.start(func() {
		select {
		case <-c.lost:
		case <-c.stopping:
		}
		cancel()
	})
	reported := make(map[string]bool) // failures, by topic or pattern; each is reported once
	report := func(name string, err error) {
		if err != nil && !reported[name] && ctx.Err() == nil {
			c.set.warn(fmt.Errorf("pulsar: topic discovery failed for %q and will be retried: %w", name, c.set.openError("TopicPattern", err)))
		}
		reported[name] = err != nil
	}
	for ctxtime.Sleep(ctx, cmp.Or(c.set.DiscoveryInterval, defaultDiscoveryInterval)) {
		topics, err := c.set.matchingTopics(ctx)
		report(c.set.TopicPattern, err)
		known, _ := c.subscribedTopics()
		for _, topic := range topics {
			if !slices.Contains(known, topic) && ctx.Err() == nil {
				report(topic, c.addTopic(ctx, topic))
			}
		}
	}
}

// addTopic subscribes to a topic that was created after the session opened. All its messages are
// new to the subscription, so it starts with the oldest, even with FromNow or Broadcast.
func (c *consumer) addTopic(ctx context.Context, topic string) error {
	at, err := c.broker.reach(ctx)
	if err != nil {
		return err
	}
	native, parts, err := c.subscribeTo(ctx, at, topic, client.SubscriptionPositionEarliest)
	if err != nil {
		return err
	}
	c.mu.Lock()
	closed := c.closed
	if !closed {
		c.topics = append(c.topics, topic)
		c.natives = append(c.natives, native)
		c.parts = append(c.parts, parts)
	}
	c.mu.Unlock()
	if closed {
		native.Close()
		return nil
	}
	c.logger.Info("pulsar: subscribed to new topic", "topic", topic)
	return nil
}
