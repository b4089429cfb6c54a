package pulsar

import (
	"context"
	"slices"

	"github.com/settlemq/settle"
)

// This file gives a subscription without Options.DeadLetter a dead-letter topic at first use.

var _ settle.FallbackDeadLetterSource = (*Subscription)(nil)

// FallbackDeadLetter implements [settle.FallbackDeadLetterSource]. It returns [Subscription.DeadLetterName],
// unless the subscription would consume that topic, or NoDeadLetterSubscription leaves nothing to retain
// its messages.
func (s *Subscription) FallbackDeadLetter() string {
	name := s.DeadLetterName()
	full, reason := fullName(name)
	pattern, _ := parsePattern(s.TopicPattern) // Check reports an invalid pattern
	if reason != "" || s.Broadcast || s.NoDeadLetterSubscription || s.consumes(name) || pattern != nil && pattern.matches(full) {
		return ""
	}
	return name
}

// withFallback returns the settings with the fallback as their dead-letter topic.
func (s *settings) withFallback() *settings {
	named := *s
	named.deadLetter, _ = fullName(s.reg.FallbackDeadLetter) // FallbackDeadLetter has checked it
	return &named
}

// deadLetterTopic returns the full name of the topic that is ready for the session's dead letters, or "".
func (c *consumer) deadLetterTopic() string {
	if c.fallback.Ready() {
		return c.set.withFallback().deadLetter
	}
	return c.set.deadLetter
}

// createFallback creates the topic, and the subscription that retains its messages.
func (c *consumer) createFallback(ctx context.Context) error {
	return c.set.withFallback().prepareDeadLetters(ctx, c.clients)
}

// provideFallback returns the result of the dead letters in batch if they have no topic, and otherwise nil.
func (c *consumer) provideFallback(ctx context.Context, batch []settle.Settlement) error {
	if c.set.deadLetter != "" || !slices.ContainsFunc(batch, func(b settle.Settlement) bool { return c.set.operationFor(b.Verdict) == opKeep }) {
		return nil
	}
	return c.fallback.Provide(ctx)
}

// resumeFallback uses the topic if an earlier session has created it. The session then keeps its
// subscription from expiring, which would delete the dead letters.
func (c *consumer) resumeFallback() {
	ctx, cancel := context.WithTimeout(c.linkCtx, c.broker.config.OperationTimeout)
	defer cancel()
	exists, err := c.broker.exists(ctx, c.set.withFallback().deadLetter)
	if exists {
		err = c.fallback.Provide(ctx)
	}
	if err != nil { // a user may lack every permission on the topic; the first dead letter reports that
		c.logger.Debug("pulsar: default dead-letter topic not checked", "topic", c.set.reg.FallbackDeadLetter, "error", err)
	}
}
