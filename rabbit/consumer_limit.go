package rabbit

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file keeps messages from reaching the delivery limit of a quorum queue, where the server would
// drop them for want of a dead-letter route. With MaxCrashes it does so on every quorum queue. A message
// that arrives near the limit is replaced by a copy, which carries its attempts and has no server count.
// That happens before any handler runs, so it covers both retries and crashes.

const (
	// limitMargin is how far below the delivery limit a message is replaced by a copy.
	limitMargin = 2
	// maxPolicyWait is how long after the start of a session a returned message waits for the
	// management API.
	maxPolicyWait = 5 * time.Second
)

var errLimitReorders = errors.New("rabbit: messages at the queue's delivery limit moved to the end of the queue, out of order, " +
	"because the server would drop them; give the queue a dead-letter exchange or a higher limit; or, " + noDeadLetterHint)

// distrustsLimit reports whether the session must allow for a delivery-limit policy, which it cannot
// see. The copies that this takes can become duplicates, so it trusts a queue like those that Jobs
// declares. A policy can only move the messages of such a queue to DeadLetter, and cannot lose them.
// With DelayedRetry, each copy would restart the server's backoff.
func (s *settings) distrustsLimit() bool {
	if !s.useExisting || s.route() != routeSafe {
		return !s.delayedRetry.set()
	}
	f := s.state.info.Load()
	return f == nil || !f.limitKnown || f.limit == noLimit
}

// knownLimit returns how many counted returns a message survives, or a negative number without a limit.
func (p *policy) knownLimit() int {
	if shown := p.shown.Load(); shown != nil {
		return shown.limit
	}
	return p.returnLimit
}

// nearLimit reports whether d must be replaced by a copy.
func (p *policy) nearLimit(d *delivery) bool {
	returns := d.counts.server
	if returns == 0 || !p.countsCrashes && p.mayReject() {
		return false
	}
	limit := p.knownLimit()
	if p.inOrder { // a copy changes the order, so wait for the last delivery
		return limit >= 0 && returns >= limit
	}
	// A policy can set a limit of 1, under which the next return would already drop the message.
	return p.distrustsLimit || limit >= 0 && returns >= limit-limitMargin
}

// wouldDestroy reports whether f would take d past the delivery limit of a queue with no known route.
// Such a message reaches a handler only if its copy has failed, or if the limit is 0.
func (p *policy) wouldDestroy(f frame, d *amqp.Delivery) bool {
	counted := f == frameRequeue && p.quorum.Load() || f == frameRelease && p.countsReturns()
	if !counted || p.inCrashQueue || p.mayReject() {
		return false
	}
	returns := 0
	if d.Redelivered {
		returns, _ = count(d.Headers[deliveryCountHeader])
	}
	limit := p.knownLimit()
	return limit >= 0 && returns >= limit
}

// replaceNearLimit replaces the received messages that are near the delivery limit by copies. It returns
// the other deliveries, and those whose copies failed.
func (c *consumer) replaceNearLimit(batch []*delivery) []*delivery {
	var near []*delivery
	for _, d := range batch {
		if d.counts.server == 0 {
			continue
		}
		c.awaitPolicies()
		if c.policy.nearLimit(d) {
			near = append(near, d)
		}
	}
	if len(near) == 0 {
		return batch
	}
	c.settleAll(c.background.ctx, settle.ActionRelease, near)
	replaced := slices.DeleteFunc(near, c.takeBack)
	if len(replaced) > 0 {
		c.reportReplaced(replaced[0])
		c.awaitAcks()
	}
	return slices.DeleteFunc(batch, func(d *delivery) bool { return slices.Contains(replaced, d) })
}

// awaitAcks waits until the server has processed the acks of replaced messages. The next handler may crash
// the process again, and an ack that is lost then leaves both the original and its copy.
func (c *consumer) awaitAcks() {
	// A stop must not abandon the request, which would close the channel and count a return for each delivery.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.background.ctx), copyTimeout)
	defer cancel()
	_ = c.ch.flush(ctx) // it fails only with the channel, whose loss ends the session
}

// awaitPolicies waits for the first answer of the management API, if the limit depends on it. A process
// that crashes on its first message would otherwise never get that answer.
func (c *consumer) awaitPolicies() {
	left := maxPolicyWait - time.Since(c.opened)
	if left <= 0 || c.policy.countsCrashes || c.policy.mayReject() {
		return
	}
	select {
	case <-c.policiesRead:
	case <-c.life.stopping:
	case <-time.After(left):
	}
}

// takeBack reports whether the copy of d has failed, and if so prepares d for a handler.
func (c *consumer) takeBack(d *delivery) bool {
	if !c.outstanding.claim(d) {
		return false
	}
	c.unpark(d)
	d.failure = nil
	c.outstanding.unclaim(d)
	return true
}

// reportReplaced reports a copy that the user has not asked for with MaxCrashes.
func (c *consumer) reportReplaced(d *delivery) {
	switch {
	case c.policy.countsCrashes:
	case c.policy.inOrder:
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, ID: d.ID, Err: errLimitReorders})
	case !c.settings.state.replacedNearLimit.Swap(true):
		level := slog.LevelWarn
		if c.policy.knownLimit() < 0 { // only a policy could set one
			level = slog.LevelInfo
		}
		c.logger.Log(c.background.ctx, level, "rabbit: republishing returned messages, so that no delivery limit drops them",
			"id", d.ID, "hint", noDeadLetterHint)
	}
}

// retryAtLimit settles the retry at i, which can be neither copied nor requeued as a failure. From 4.3
// on a nack is free. Before that, the message stays unacknowledged and this session redelivers it.
func (c *consumer) retryAtLimit(s *settleCall, i int, refused *settle.RefusedError) {
	if !c.policy.countsReturns() {
		c.settleUncopied(s, i, frameRelease, refused)
		return
	}
	c.retainSnoozed(s.delivery(i), s.batch[i].Verdict)
	c.signalSnoozed()
	refused.PutOff = true
	s.batch[i].Err = refused
}
