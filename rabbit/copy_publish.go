package rabbit

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// This file publishes the copies of one Settle call. copy_failure.go handles those that fail.

// copyTimeout bounds the wait for the confirms of copies. The next Settle call checks an unconfirmed
// copy again, and publishes no second copy until the first one's channel is closed or has stalled.
const copyTimeout = 10 * time.Second

// copyState is the state that a session needs to publish copies.
type copyState struct {
	publisher     copyPublisher
	targets       *copyTargets
	fallback      *backend.Fallback // may be nil
	usesWaitQueue bool              // see delay_keepalive.go
	blocked       atomic.Bool       // NoticeBlocked was reported, and NoticeUnblocked not yet
	releaseFailed atomic.Bool       // the copy of a released delivery failed during the stop
}

// publishCopies publishes the copies of s.toCopy together. It adds each delivery whose copy is
// confirmed to s.acks, and passes the others to handleFailedCopy.
func (c *consumer) publishCopies(ctx context.Context, s *settleCall) {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	if c.copies.publisher.broker.blocked() {
		if c.copies.blocked.CompareAndSwap(false, true) {
			c.notify(settle.Notice{Kind: settle.NoticeBlocked, Err: settle.ErrBlocked})
		}
		for _, i := range s.toCopy {
			c.leaveUnsettled(s, i, fmt.Errorf("rabbit: cannot republish the message: %w", settle.ErrBlocked))
		}
		return
	}
	// out is not reused, because the publisher may still read it after the deadline.
	out := make([]outgoing, 0, len(s.toCopy))
	ready := s.toCopy[:0]
	for _, i := range s.toCopy {
		d := s.delivery(i)
		key := ""
		if d.pendingCopy != nil {
			key = d.pendingCopy.key
		}
		switch confirmed, pending := d.pollCopy(); {
		case confirmed:
			c.ackCopied(s, i, key)
			continue
		case pending:
			c.awaitCopy(s, i)
			continue
		}
		v := d.effective(s.batch[i].Verdict)
		o := c.policy.copy(v, d)
		if c.policy.isTrapped(d, v) {
			c.handleFailedCopy(ctx, s, i, &o, trappedError())
			continue
		}
		if t := d.failure; t != nil {
			o.isolatedBy = t.isolatedBy
			if t.waitQueue != "" && v.Delay > 0 {
				o.key = t.waitQueue
				o.msg.Expiration = expiration(v.Delay)
				o.setDue(time.Now().Add(v.Delay))
			}
		}
		if !c.settings.state.silent.admit(o.target()) {
			c.handleFailedCopy(ctx, s, i, &o, silentError(o.target()))
			continue
		}
		if err := c.copies.targets.ensure(ctx, o.key, v); err != nil {
			c.handleFailedCopy(ctx, s, i, &o, err)
			continue
		}
		c.settings.state.silent.route(&o, c.copies.publisher.broker)
		out = append(out, o)
		ready = append(ready, i)
	}
	errs := c.copies.publisher.publish(ctx, out)
	for j, i := range ready {
		d := s.delivery(i)
		var err error
		if errs != nil {
			err = errs[j]
		}
		if out[j].target() != c.policy.queue {
			c.settings.state.silent.record(&out[j])
		}
		if out[j].rejectedBy == nil && settle.IsPermanent(err) {
			err = c.copyWithFewerHeaders(ctx, d.effective(s.batch[i].Verdict), d, err)
		}
		if err == nil {
			c.ackCopied(s, i, out[j].key)
			continue
		}
		if out[j].isOverdue() {
			d.pendingCopy = out[j].pending()
		}
		c.handleFailedCopy(ctx, s, i, &out[j], err)
	}
	if len(s.acks) > 0 && c.copies.blocked.CompareAndSwap(true, false) {
		c.notify(settle.Notice{Kind: settle.NoticeUnblocked})
	}
}

// ackCopied schedules the ack of the delivery at i, whose copy has reached queue.
func (c *consumer) ackCopied(s *settleCall, i int, queue string) {
	s.acks = append(s.acks, i)
	if c.copies.usesWaitQueue && strings.HasPrefix(queue, c.policy.queue+waitSuffix) {
		c.settings.state.noteWait(queue)
	}
}

// leaveUnsettled fails the settlement at i, so that the runtime can retry it.
func (c *consumer) leaveUnsettled(s *settleCall, i int, why error) {
	s.batch[i].Err = why
	c.outstanding.unclaim(s.delivery(i))
}

// copyWithFewerHeaders retries a copy that exceeds frame_max with fewer and fewer of settle's
// headers. Without any, the copy is no larger than the original. A retry whose count does not fit is
// dead-lettered.
func (c *consumer) copyWithFewerHeaders(ctx context.Context, v settle.Verdict, d *delivery, why error) error {
	for _, o := range c.policy.smallerCopies(v, d) {
		if o.key == c.policy.deadLetterQueue() && !o.mandatory {
			// The server would silently drop this copy if the queue were missing.
			if err := c.copies.targets.deadLetter(ctx); err != nil {
				return err
			}
		}
		errs := c.copies.publisher.publish(ctx, []outgoing{o})
		if errs == nil || errs[0] == nil {
			how := "without some of settle's headers"
			if v.Action == settle.ActionRetry && o.key == c.policy.deadLetter {
				how = "to the dead-letter queue, because its attempt count does not fit in the frame"
			}
			c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf("rabbit: a message was republished %s: %w", how, why)})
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

// copyError returns the error for an unconfirmed copy. It hides a loss of the publishing connection,
// because the delivery's own session is intact and the copy can be retried.
func copyError(err error) error {
	if errors.Is(err, settle.ErrSessionLost) || errors.Is(err, settle.ErrLeaseLost) {
		return errors.New(err.Error())
	}
	return err
}
