package rabbit

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// This file publishes the copies of one Settle call. What becomes of a delivery whose copy
// the server refuses stands in refused.go.

// copyTimeout bounds the wait for the confirms of copies. A copy that has no answer by then is asked for in the next call: there is
// no other as long as that one may arrive.
const copyTimeout = 10 * time.Second

// copyState is the state that a session needs to publish copies.
type copyState struct {
	publisher     copyPublisher
	targets       *copyTargets
	usesWaitQueue bool        // see keepalive.go
	blocked       atomic.Bool // NoticeBlocked was reported, and NoticeUnblocked not yet
	releaseFailed atomic.Bool // the copy of a released delivery failed during the stop
}

// copy publishes the copies of one Settle together. What is safe is to be
// acknowledged then; the others get their error.
func (c *consumer) copy(ctx context.Context, s *settling) {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	if c.copies.publisher.broker.blocked() {
		if c.copies.blocked.CompareAndSwap(false, true) {
			c.notify(settle.Notice{Kind: settle.NoticeBlocked, Err: settle.ErrBlocked})
		}
		for _, i := range s.copied {
			c.keep(s, i, fmt.Errorf("rabbit: cannot republish the message: %w", settle.ErrBlocked))
		}
		return
	}
	// The slice goes to the publisher, which may still write from it after its deadline.
	out := make([]outgoing, 0, len(s.copied))
	ready := s.copied[:0]
	for _, i := range s.copied {
		d := s.delivery(i)
		key := ""
		if d.late != nil {
			key = d.late.key
		}
		switch safe, open := d.copied(); {
		case safe:
			c.safe(s, i, key)
			continue
		case open:
			c.keep(s, i, fmt.Errorf("rabbit: %w: still waiting for the confirm of the republished message", settle.ErrUnconfirmed))
			continue
		}
		v := d.asked(s.batch[i].Verdict)
		o := c.policy.copy(v, d)
		if t := d.trouble; t != nil {
			o.apart = t.apart
			if t.wait != "" && v.Delay > 0 {
				o.key, o.msg.Expiration = t.wait, expiration(v.Delay)
				o.due(v.Delay)
			}
		}
		if err := c.copies.targets.ready(ctx, o.key, v); err != nil {
			c.uncopied(ctx, s, i, &o, err)
			continue
		}
		out, ready = append(out, o), append(ready, i)
	}
	errs := c.copies.publisher.publish(ctx, out)
	for j, i := range ready {
		d := s.delivery(i)
		var err error
		if errs != nil {
			err = errs[j]
		}
		if out[j].by == nil && settle.IsPermanent(err) {
			err = c.copyLeaner(ctx, d.asked(s.batch[i].Verdict), d, err)
		}
		if err == nil {
			c.safe(s, i, out[j].key)
			continue
		}
		if o := &out[j]; errors.Is(err, settle.ErrUnconfirmed) && o.confirm != nil && !o.on.IsClosed() {
			d.late = &outgoing{exchange: o.exchange, key: o.key, on: o.on, serial: o.serial, confirm: o.confirm}
		}
		c.uncopied(ctx, s, i, &out[j], err)
	}
	if len(s.acks) > 0 && c.copies.blocked.CompareAndSwap(true, false) {
		c.notify(settle.Notice{Kind: settle.NoticeUnblocked})
	}
}

// safe has the delivery at i acknowledged, whose copy is in the queue.
func (c *consumer) safe(s *settling, i int, queue string) {
	s.acks = append(s.acks, i)
	if c.copies.usesWaitQueue && strings.HasPrefix(queue, c.policy.queue+waitSuffix) {
		c.settings.memory.noteWait(queue)
	}
}

// keep leaves the delivery at i with us, unsettled, for the given reason.
func (c *consumer) keep(s *settling, i int, why error) {
	s.batch[i].Err = why
	c.open.putBack(s.delivery(i))
}

// copyLeaner makes a copy that no frame can carry again, with fewer headers of
// ours each time, until one is carried. Without any it is no larger than the message
// was. What cannot even carry its count ends as a dead letter.
func (c *consumer) copyLeaner(ctx context.Context, v settle.Verdict, d *delivery, why error) error {
	for _, o := range c.policy.leaner(v, d) {
		if o.key == c.policy.deadLetter && !o.mandatory {
			// Nothing would tell that it is not there.
			if err := c.copies.targets.deadLetter(ctx); err != nil {
				return err
			}
		}
		errs := c.copies.publisher.publish(ctx, []outgoing{o})
		if errs == nil || errs[0] == nil {
			told := "without some of settle's headers"
			if v.Action == settle.ActionRetry && o.key == c.policy.deadLetter {
				told = "to the dead-letter queue, because its attempt count does not fit in the frame"
			}
			c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("rabbit: a message was republished %s: %w", told, why)})
			return nil
		}
		if !settle.IsPermanent(errs[0]) {
			return errs[0]
		}
	}
	return why
}

// copyPublisher sends copies.
type copyPublisher struct {
	broker  *Broker // whose publishing connection it uses
	publish func(context.Context, []outgoing) []error
}

// copyError is the error of a copy that is not known to be safe. It says
// nothing of the delivery's own session, even if the connection that copies go by
// was lost: the delivery is still ours, and the copy is tried again.
func copyError(err error) error {
	if errors.Is(err, settle.ErrSessionLost) || errors.Is(err, settle.ErrLeaseLost) {
		return errors.New(err.Error())
	}
	return err
}
