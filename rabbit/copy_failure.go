package rabbit

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// This file handles a delivery whose copy the server rejects. The delivery is settled in another way
// if that loses nothing. Otherwise it is parked: it stays unsettled, and the runtime retries the
// settlement.

// copyFailure is the history of a delivery whose copy was rejected, that returned early, or that has no
// destination. Only the Settle call that has claimed the delivery may use it.
type copyFailure struct {
	since      time.Time  // the first rejection
	due        time.Time  // the end of the requested delay; equal to since without one
	nacks      int        // how often the destination nacked the copy
	isolatedBy *rejection // a rejection that closed a channel without identifying the message
	dead       bool       // the verdict is to dead-letter it
	early      bool       // it returned early, see delay_early_return.go
	waitQueue  string     // the wait queue that it returned from; empty if unknown
	snooze     bool       // the rejected copy was for a wait queue, and the message is snoozed
	kept       bool       // it is a dead letter without a destination, see consumer_route.go
}

// effective returns v without its delay if that has passed while the copy was being rejected. The
// message has then waited in this process, and needs no wait queue.
func (d *delivery) effective(v settle.Verdict) settle.Verdict {
	if d.failure != nil && !d.failure.early && v.Delay > 0 && !time.Now().Before(d.failure.due) {
		v.Delay = 0
	}
	return d.ending(v)
}

// maxNacks is how often the copy of a retry is tried while the consumed queue nacks it. That takes
// about a second.
const maxNacks = 4

// handleFailedCopy settles the delivery at i in another way after its copy failed, or leaves it
// unsettled.
func (c *consumer) handleFailedCopy(ctx context.Context, s *settleCall, i int, o *outgoing, err error) {
	reason := ""
	never := true // retrying the same copy cannot succeed
	target := o.target()
	var undeclared *settle.RefusedError
	switch {
	case o.rejectedBy != nil:
		reason = o.rejectedBy.reason
		if o.rejectedBy.err.Code == amqp.NotFound {
			c.copies.targets.markMissing(target)
		}
	case settle.IsPermanent(err):
		reason = "the server's frame_max"
		if o.channel != nil {
			reason = fmt.Sprintf("the server's frame_max of %d bytes", o.channel.conn.frameMax)
		}
	case errors.Is(err, errNack):
		reason = fmt.Sprintf("queue %q, which is full (nack)", target)
		never = false
	case errors.Is(err, settle.ErrUnroutable):
		reason = fmt.Sprintf("queue %q, which does not exist", target)
		never = false
		c.copies.targets.markMissing(target)
	case errors.As(err, &undeclared):
		reason = undeclared.Reason
		never = false
	default:
		c.leaveUnsettled(s, i, copyError(err)) // the server is unavailable
		return
	}
	d := s.delivery(i)
	v := d.effective(s.batch[i].Verdict)
	if isSnoozedNow(v) {
		c.snoozeUncopied(s, i, reason)
		return
	}
	if d.failure == nil {
		now := time.Now()
		d.failure = &copyFailure{since: now, due: now.Add(v.Delay), snooze: v.Action == settle.ActionSnooze}
		if d.failure.snooze { // it ends early, before the session must nack the message
			d.failure.due = now.Add(min(v.Delay, c.settings.maxUnsettled(c.ch.server)/2))
		}
	}
	t := d.failure
	t.dead = v.Action == settle.ActionDeadLetter
	if o.rejectedBy != nil && !o.rejectedBy.identifies() {
		t.isolatedBy = o.rejectedBy
	}
	if errors.Is(err, errNack) {
		t.nacks++
	}
	refused := &settle.RefusedError{Reason: reason, Err: unclassified(err)}
	f, warning := c.policy.fallback(v, t, never, time.Since(t.since) >= c.settings.maxUnsettled(c.ch.server))
	if f == frameRequeue && c.policy.wouldDestroy(f, &d.native) && !c.policy.pastLimit(&d.native) {
		c.retryAtLimit(s, i, refused)
		return
	}
	if f == frameRequeue && c.countsInSession(d) {
		c.retryInSession(d, v, reason)
		return
	}
	if f == frameReject && !c.deadLetterRouteExists(ctx, o.rejectedBy) || c.policy.wouldDrop(f, &d.native) {
		f = frameNone
	}
	if f == frameNone {
		c.leaveUnsettled(s, i, refused)
		c.park(d)
		return
	}
	c.settleUncopied(s, i, f, refused)
	if s.batch[i].Err == nil {
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("rabbit: %s: its copy was %w", warning, &settle.RefusedError{Reason: reason})})
	}
}

// countsInSession reports whether the session must count the retry of d, because a requeue would not
// count toward MaxAttempts. It cannot if it stops, or if d approaches the consumer timeout.
func (c *consumer) countsInSession(d *delivery) bool {
	p := &c.policy
	uncounted := p.maxAttempts > 0 && (!p.quorum.Load() || p.countsCrashes)
	return uncounted && !p.inCrashQueue && !c.stopped() && !c.nearTimeout(d)
}

// nearTimeout reports whether d should return to the server, before a backoff of the runtime takes it
// past the consumer timeout.
func (c *consumer) nearTimeout(d *delivery) bool {
	return c.settings.timesOut(c.ch.server) && time.Since(c.opened)-d.received >= c.settings.timeout(c.ch.server)/3
}

// retryInSession keeps d unacknowledged, and makes Receive return it as its next attempt.
func (c *consumer) retryInSession(d *delivery, v settle.Verdict, reason string) {
	c.unpark(d)
	next := c.successor(d)
	next.native.Headers = maps.Clone(d.native.Headers) // an observer may still read those of d
	next.Headers = settle.Headers(next.native.Headers)
	next.snoozed = true
	next.Crashes = backend.CrashesAfter(&d.Delivery, v)
	next.counts.header += d.Attempt + 1 - next.Attempt
	next.Attempt = d.Attempt + 1
	c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf(
		"rabbit: a retry runs in this process, which alone knows its attempt count: its copy was %w", &settle.RefusedError{Reason: reason})})
	c.outstanding.replace(d, next)
	c.signalSnoozed()
}

// settleUncopied writes f for the delivery at i, in place of its rejected copy. A release does not apply
// the verdict, so its result is the rejection.
func (c *consumer) settleUncopied(s *settleCall, i int, f frame, refused *settle.RefusedError) {
	d := s.delivery(i)
	c.chain.settling.RLock()
	s.batch[i].Err = c.writeFrame(f, s.batch[i].Verdict, d)
	c.chain.settling.RUnlock()
	if s.batch[i].Err != nil {
		c.outstanding.unclaim(d)
		return
	}
	s.done = append(s.done, d)
	if f == frameRelease {
		refused.PutOff = true
		s.batch[i].Err = refused
	}
}

// deadLetterRouteExists reports whether the queue's own dead-letter route ends at an existing
// exchange or queue. A route that the user chose is only for messages that can never be copied, and
// not for a failure that has a fix, such as a missing permission.
func (c *consumer) deadLetterRouteExists(ctx context.Context, by *rejection) bool {
	if c.policy.route == routeSafe {
		return c.copies.targets.deadLetter(ctx) == nil
	}
	route := c.settings.ownRoute()
	if route == nil || by != nil && by.fix != "" {
		return false
	}
	at := c.settings.declarer()
	defer at.close()
	if route.Exchange != "" {
		return at.hasExchange(ctx, c.settings.name(), route.Exchange) == nil
	}
	return route.Key != "" && at.hasQueue(ctx, c.settings.name(), route.Key) == nil
}

// unclassified strips the marks that make a publishing error permanent or a lost session. They
// describe the copy, and the runtime would apply them to the delivery.
func unclassified(err error) error {
	if refused, ok := errors.AsType[*settle.RefusedError](err); ok {
		return refused.Err
	}
	if settle.IsPermanent(err) {
		return errors.New(err.Error())
	}
	return copyError(err)
}

// fallback returns the frame that settles a delivery whose copy is rejected, and the warning to
// report. frameNone parks the delivery. never means that the copy cannot succeed, and long that the
// consumer timeout is approaching.
func (p *policy) fallback(v settle.Verdict, t *copyFailure, never, long bool) (frame, string) {
	switch {
	case v.Action == settle.ActionDeadLetter && (p.route == routeSafe && (never || long) || p.route == routeOwn && never):
		return frameReject, "a message was dead-lettered through the queue's dead-letter exchange, unconfirmed and without its cause"
	case v.Action == settle.ActionRetry && v.Delay == 0 && (p.quorum.Load() && never || t.nacks >= maxNacks):
		// A full queue nacks the copies while this session holds its messages. If such retries
		// filled the prefetch, the queue would never shrink.
		return frameRequeue, "a retry was requeued without counting its attempt"
	case long:
		return frameRelease, ""
	}
	return frameNone, ""
}

// maxUnsettled is how long a session keeps a delivery unsettled by choice. It is well below the
// consumer timeout, at which the server cancels the consumer or closes the channel.
func (s *settings) maxUnsettled(server version) time.Duration {
	return s.timeout(server) / 2
}

// releaseFrame returns the frame that releases a parked delivery. A dead letter is rejected if the
// server then moves it at least once, because a requeue would deliver it to a handler again.
func (p *policy) releaseFrame(t *copyFailure) frame {
	if t.dead && p.route == routeSafe {
		return frameReject
	}
	return frameRelease
}
