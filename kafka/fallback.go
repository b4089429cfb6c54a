package kafka

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
)

// This file gives a subscription with CreateTopics a dead-letter topic at first use.

var _ settle.FallbackDeadLetterSource = (*Subscription)(nil)

// FallbackDeadLetter implements [settle.FallbackDeadLetterSource]. It returns [Subscription.DeadLetterName]
// with CreateTopics, unless the subscription consumes that topic.
func (s *Subscription) FallbackDeadLetter() string {
	name := s.DeadLetterName()
	if !s.CreateTopics || slices.ContainsFunc(s.topicUses(""), func(use topicUse) bool { return use.name == name }) {
		return ""
	}
	return name
}

// deadLetterTopic returns the topic of the session's dead letters, or "". A fallback may not exist yet.
func (c *consumer) deadLetterTopic() string {
	return cmp.Or(c.reg.DeadLetter, c.reg.FallbackDeadLetter)
}

func (c *consumer) fallbackUse() topicUse {
	return topicUse{setting: "DeadLetter", name: c.reg.FallbackDeadLetter, copies: true}
}

// createFallback creates the topic, and checks an existing one as a start checks Options.DeadLetter.
func (c *consumer) createFallback(ctx context.Context) error {
	s := c.source
	use := c.fallbackUse()
	if err := s.provideTopic(ctx, c.reg.Logger, use); err != nil {
		return err
	}
	s.Broker.created.Delete(use.name) // if it is missing from now on, it was deleted
	const risk = "a dead letter would erase earlier ones with its key"
	compacted, err := s.Broker.isCompacted(ctx, s.Name(), use.name, risk)
	if compacted {
		return s.invalid(use.setting, fmt.Sprintf("topic %q is compacted, so %s", use.name, risk), "set its cleanup.policy to delete")
	}
	return err
}

// findFallback reports the topic to the runtime if an earlier session has created it.
func (c *consumer) findFallback() {
	if _, err := c.source.describeUse(c.ctx, c.fallbackUse()); err != nil { // it is usually missing
		c.reg.Logger.Debug("kafka: default dead-letter topic not found", "topic", c.reg.FallbackDeadLetter, "error", err)
		return
	}
	c.reg.FallbackExists()
}
