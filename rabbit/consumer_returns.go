package rabbit

import (
	"errors"
	"maps"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/backoff"
)

// This file handles a queue whose dead-letter exchange leads back to it, directly or through a queue
// with a TTL. Programs use such a loop as their retry, so a drop is a basic.reject there too, and each
// return counts as an attempt. A message that must not run again leaves the loop in another way.

// countReturns adds the returns of d to its counts.
func (c *consumer) countReturns(d *delivery) {
	deaths := list(d.native.Headers[deathHeader])
	n := failuresIn(deaths, c.policy.queue)
	if n == 0 || c.isMovedBack(&d.native, fields(deaths[0]), n) {
		return
	}
	d.counts.returns = n
	if c.ch.server.atLeast(4, 0) && d.counts.server > 0 { // the server's count includes them
		raw, _ := count(d.native.Headers[deliveryCountHeader])
		d.counts.server = min(d.counts.server, max(raw-n, 0))
	}
}

// A message that returns without a pause or an attempt limit is slowed down, as the runtime does for retries.
const (
	unpacedReturns = 5
	firstPace      = 50 * time.Millisecond
	maxPace        = 10 * time.Second
)

// pacesReturn reports whether d is in such a loop. If so, Receive returns it after a backoff.
func (c *consumer) pacesReturn(d *delivery) bool {
	if d.counts.returns <= unpacedReturns || c.policy.maxAttempts > 0 {
		return false
	}
	latest := fields(list(d.native.Headers[deathHeader])[0])
	if text(latest["queue"]) != c.policy.queue || !c.outstanding.claim(d) { // another queue has delayed it
		return false
	}
	c.retainWaiting(d, backoff.Double(firstPace, maxPace, d.counts.returns-unpacedReturns-1))
	return true
}

// failuresIn returns how often queue has dead-lettered a message after a failed delivery.
func failuresIn(deaths []any, queue string) (sum int) {
	for _, entry := range deaths {
		if e := fields(entry); isFailureIn(e, queue) {
			n, _ := count(e["count"])
			sum += min(n, maxCount-sum)
		}
	}
	return sum
}

func isFailureIn(death map[string]any, queue string) bool {
	reason := text(death["reason"])
	return text(death["queue"]) == queue && (reason == "rejected" || reason == "delivery_limit")
}

// isMovedBack reports whether a shovel or a program has republished d from a dead-letter queue, with its
// x-death. Such a message must run again. If a policy hides the queue's route, the first direct return
// can look the same, but a loop soon raises the count.
func (c *consumer) isMovedBack(d *amqp.Delivery, latest map[string]any, failures int) bool {
	if text(latest["queue"]) != c.policy.queue {
		return false
	}
	if route := c.settings.ownRoute(); route != nil {
		return d.Exchange != route.Exchange || route.Key != "" && d.RoutingKey != route.Key
	}
	return c.policy.route == routeSafe || failures == 1 && (d.Exchange == "" || d.Exchange == text(latest["exchange"]))
}

// withoutReturns returns the x-death header for a copy whose count header includes the returns to
// queue. From 4.0 on the server restarts their count at the next rejection in any case.
func withoutReturns(header any, queue string) any {
	deaths := list(header)
	if failuresIn(deaths, queue) == 0 {
		return header
	}
	deaths = slices.Clone(deaths)
	for i, entry := range deaths {
		if e := fields(entry); isFailureIn(e, queue) {
			reset := amqp.Table(maps.Clone(e))
			reset["count"] = int64(0)
			deaths[i] = reset
		}
	}
	return deaths
}

// ending returns the verdict to apply in place of v. It differs only for an expired message, which a
// reject would keep in the loop, and whose dead letter must show that it has expired.
func (d *delivery) ending(v settle.Verdict) settle.Verdict {
	if v.Cause == nil || d.Expires.IsZero() || time.Now().Before(d.Expires) {
		return v
	}
	loops := d.counts.returns > 0 && v.Action == settle.ActionDrop
	givenUp := v.Action == settle.ActionDeadLetter && (errors.Is(v.Cause, settle.ErrTooManyAttempts) || errors.Is(v.Cause, errDropped))
	switch {
	case !loops && !givenUp:
		return v
	case d.owner.policy.deadLetter != "":
		return settle.Verdict{Action: settle.ActionDeadLetter, Cause: errExpired}
	case d.counts.returns > 0:
		return settle.Verdict{Action: settle.ActionAck}
	}
	return v
}

// isTrapped reports whether d has returned past its attempt limit, and has no dead-letter queue to go to.
func (p *policy) isTrapped(d *delivery, v settle.Verdict) bool {
	return d.counts.returns > 0 && p.deadLetter == "" && v.Action == settle.ActionDeadLetter && p.maxAttempts > 0 && d.Attempt > p.maxAttempts
}

// errReturned is why a trapped message is parked.
var errReturned = errors.New("the message is past MaxAttempts and stays in its queue; set Options.DeadLetter to a queue, or remove MaxAttempts")

func trappedError() error {
	return &settle.RefusedError{Reason: "a dead-letter exchange that leads back to the queue", Err: errReturned}
}
