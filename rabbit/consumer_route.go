package rabbit

import (
	"context"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file handles the dead letters of a subscription without a dead-letter queue. A basic.reject
// destroys the message unless the queue has a dead-letter route. So the session rejects a dead letter
// only if it knows of such a route, or with settle.NoDeadLetter. Otherwise the message goes to the
// queue of consumer_fallback.go, or stays.

// noDeadLetterHint names the option for a route that the client cannot see.
const noDeadLetterHint = "if the queue has a dead-letter exchange from a policy, or such messages may be dropped, " +
	"set Options.DeadLetter to settle.NoDeadLetter"

// declaresRoute reports whether the queue's arguments name a dead-letter route that exists.
func (s *settings) declaresRoute() bool { return s.route() != routeUnknown && s.missingTarget == "" }

// hasRoute reports whether the server is known to dead-letter the messages that the queue rejects.
func (p *policy) hasRoute() bool {
	shown := p.shown.Load()
	return p.declaresRoute || shown != nil && shown.hasRoute
}

// mayReject reports whether a message may be left to the server's dead-lettering.
func (p *policy) mayReject() bool { return p.noDeadLetter || p.hasRoute() }

// serverMayKeep implements Traits.ServerDeadLetters. Only the management API can rule out the exchange
// of a policy. A broadcast queue has NoDeadLetter by default, so that option does not hint at one.
func (c *consumer) serverMayKeep() bool {
	return c.policy.hasRoute() || c.policy.shown.Load() == nil && !c.settings.queueSettings.exclusive
}

// checkDestination rejects an attempt or delivery limit that would leave its messages with no destination. It
// ignores the management API, whose availability must not decide a start.
func (s *settings) checkDestination() error {
	switch {
	case s.reg.NoDeadLetter || s.declaresRoute():
		return nil
	case s.ownsQueue() && s.queueSettings.MaxDeliveries > 0:
		return s.configError("Settings.MaxDeliveries", "a message at that limit has no destination, because the queue has no known dead-letter exchange",
			"set Settings.DeadLetter; or, "+noDeadLetterHint)
	case s.reg.MaxAttempts == 0 || s.reg.DeadLetter != "":
		return nil
	}
	const reason = "a message at the attempt limit has no destination: DeadLetter is empty, and "
	if s.missingTarget != "" {
		return s.configError("MaxAttempts", reason+"the queue dead-letters to "+s.missingTarget+", which does not exist",
			"declare it, or set Options.DeadLetter to a queue or to settle.NoDeadLetter")
	}
	return s.configError("MaxAttempts", reason+"the queue has no known dead-letter exchange", "set Options.DeadLetter to a queue; or, "+noDeadLetterHint)
}

// inspectRoute checks the target of the queue's own dead-letter route, if messages depend on it.
func (o *opening) inspectRoute(ctx context.Context) (err error) {
	if o.route() == routeOwn && !o.reg.NoDeadLetter && (o.reg.DeadLetter == "" || o.isQuorum()) {
		if o.missingTarget, err = o.decl.missingTarget(ctx, o.ownRoute()); err != nil {
			return fmt.Errorf("%s: %w", o.name(), err)
		}
	}
	return o.checkDestination()
}

// missingTarget names the exchange or queue of a route if it does not exist. The server silently drops
// the messages on such a route. A target that the user may not inspect counts as present.
func (d *declarer) missingTarget(ctx context.Context, route *DeadLetterRoute) (target string, err error) {
	switch {
	case route.Exchange != "":
		target = fmt.Sprintf("exchange %q", route.Exchange)
		err = d.hasExchange(ctx, "rabbit", route.Exchange)
	case route.Key != "":
		target = fmt.Sprintf("queue %q", route.Key)
		err = d.hasQueue(ctx, "rabbit", route.Key)
	}
	switch {
	case isQueueDown(err), isCode(err, amqp.AccessRefused):
		return "", nil
	case isCode(err, amqp.NotFound):
		return target, nil
	}
	return "", err
}

// keepDeadLetters parks the deliveries of s.toKeep. Those that approach the consumer timeout are
// released instead, and reach a handler again.
func (c *consumer) keepDeadLetters(ctx context.Context, s *settleCall, why *settle.RefusedError) {
	var releases []settle.Settlement
	var released []int
	for _, i := range s.toKeep {
		d := s.delivery(i)
		if d.failure == nil {
			d.failure = &copyFailure{since: c.opened.Add(d.received), kept: true}
		}
		c.park(d)
		if c.nearTimeout(d) {
			releases = append(releases, settle.Settlement{Delivery: &d.Delivery, Verdict: settle.Verdict{Action: settle.ActionRelease}})
			released = append(released, i)
		}
		c.leaveUnsettled(s, i, why)
	}
	if len(releases) == 0 {
		return
	}
	c.settleOwn(ctx, releases)
	putOff := *why
	putOff.PutOff = true
	for j, i := range released {
		if s.batch[i].Err = releases[j].Err; releases[j].Err == nil {
			s.batch[i].Err = &putOff
		}
	}
}
