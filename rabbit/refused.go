package rabbit

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
)

// This file says what becomes of a delivery whose copy the server refuses: it is settled in another way if that
// loses nothing, else it stays with us, unsettled, and the runtime asks again.

// trouble is what a session knows of a delivery whose copy was refused. It belongs to the Settle call that has the
// delivery in hand.
type trouble struct {
	since  time.Time // the first refusal
	due    time.Time // when the delay is over that was asked for; since if there was none
	nacks  int       // how often its target did not take it
	apart  *refusal  // the server ended a channel for it, and its words do not tell it from others
	dead   bool      // it is to be a dead letter
	early  bool      // it came back too early, and is sent back to wait by the session itself
	wait   string    // the wait queue that it came from then; empty: unknown
	snooze bool      // the rejected copy was for a wait queue, and the message is snoozed
	kept   bool      // it is counted as refused
}

// asked is the verdict as it stands now. A place that cannot take a message while its delay runs is not needed once the
// delay is over: the wait was here then.
func (d *delivery) asked(v settle.Verdict) settle.Verdict {
	if d.trouble != nil && !d.trouble.early && v.Delay > 0 && !time.Now().Before(d.trouble.due) {
		v.Delay = 0
	}
	return v
}

// maxRefused is how often the copy of a retry is tried that the queue itself
// refuses: for a second or so.
const maxRefused = 4

// uncopied settles the delivery at i, whose copy was not made, in another way or keeps it.
func (c *consumer) uncopied(ctx context.Context, s *settling, i int, o *outgoing, err error) {
	reason := ""
	never := true // the same copy has no chance, as far as we know
	var undeclared *settle.RefusedError
	switch {
	case o.by != nil:
		reason = o.by.reason
	case settle.IsPermanent(err):
		reason = "the server's frame_max"
		if o.on != nil {
			reason = fmt.Sprintf("the server's frame_max of %d bytes", o.on.conn.frameMax)
		}
	case errors.Is(err, errNack):
		reason, never = fmt.Sprintf("queue %q, which is full (nack)", o.key), false
	case errors.Is(err, settle.ErrUnroutable):
		reason, never = fmt.Sprintf("queue %q, which does not exist", o.key), false
		c.copies.targets.forget(o.key)
	case errors.As(err, &undeclared):
		reason, never = undeclared.Reason, false
	default:
		c.keep(s, i, copyError(err)) // the server is away
		return
	}
	d := s.delivery(i)
	v := d.asked(s.batch[i].Verdict)
	if isSnoozedNow(v) {
		c.snoozeUncopied(s, i, reason)
		return
	}
	if d.trouble == nil {
		now := time.Now()
		d.trouble = &trouble{since: now, due: now.Add(v.Delay), snooze: v.Action == settle.ActionSnooze}
		if d.trouble.snooze { // it ends early, before the session must nack the message
			d.trouble.due = now.Add(min(v.Delay, c.settings.patience()/2))
		}
	}
	t := d.trouble
	t.dead = v.Action == settle.ActionDeadLetter
	if o.by != nil && !o.by.tells() {
		t.apart = o.by
	}
	if errors.Is(err, errNack) {
		t.nacks++
	}
	refused := &settle.RefusedError{Reason: reason, Err: plain(err)}
	f, told := c.policy.otherwise(v, t, never, time.Since(t.since) >= c.settings.patience())
	if f == frameReject && !c.leads(ctx, o.by) || c.policy.loses(f, &d.native) {
		f = frameNone
	}
	if f == frameNone {
		c.keep(s, i, refused)
		c.makeRoom(d)
		return
	}
	c.intake.settling.RLock()
	s.batch[i].Err = c.write(s, f, v, d)
	c.intake.settling.RUnlock()
	if s.batch[i].Err != nil {
		c.open.putBack(d)
		return
	}
	s.done = append(s.done, d)
	if f == frameRelease {
		refused.PutOff = true
		s.batch[i].Err = refused
		return
	}
	c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("rabbit: %s: its copy was %w", told, &settle.RefusedError{Reason: reason})})
}

// leads reports whether the queue's own dead-letter route leads somewhere, as far as can be asked: to an exchange or a queue
// that is there. One of the user's choice is for messages that no copy will ever do for, not for a right that is missing now.
func (c *consumer) leads(ctx context.Context, by *refusal) bool {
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

// plain takes off an error what it means to a publisher: that no second try can help, or that a session was lost.
func plain(err error) error {
	if refused, ok := errors.AsType[*settle.RefusedError](err); ok {
		return refused.Err
	}
	if settle.IsPermanent(err) {
		return errors.New(err.Error())
	}
	return copyError(err)
}

// otherwise returns the frame that settles a delivery whose copy is refused, and what is told of it; frameNone: it stays
// with us. never says that the copy has no chance; long, that the server will not leave the delivery with us for much longer.
func (p *policy) otherwise(v settle.Verdict, t *trouble, never, long bool) (frame, string) {
	switch {
	case v.Action == settle.ActionDeadLetter && (p.route == routeSafe && (never || long) || p.route == routeOwn && never):
		return frameReject, "a message was dead-lettered through the queue's dead-letter exchange, unconfirmed and without its cause"
	case v.Action == settle.ActionRetry && v.Delay == 0 && (p.quorum.Load() && never || t.nacks >= maxRefused):
		// A full queue refuses our copies while we keep its messages: were all that we may have such
		// retries, nobody would ever make room.
		return frameRequeue, "a retry was requeued without counting its attempt"
	case long:
		return frameRelease, ""
	}
	return frameNone, ""
}

// patience is how long a session keeps a delivery that is refused: well under the time after which the server takes it
// back by ending the consumer or the channel.
func (s *settings) patience() time.Duration {
	return s.timeout() / 2
}

// givenBack is the frame that gives back a delivery that was refused. A dead letter that could not be copied is the
// server's to move: it keeps it until it is in the dead-letter queue. Given back it would come to a handler again.
func (p *policy) givenBack(t *trouble) frame {
	if t.dead && p.route == routeSafe {
		return frameReject
	}
	return frameRelease
}
