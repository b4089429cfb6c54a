package rabbit

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
)

// This file manages the holder of a session: a consumer that takes and settles marks, and never
// subscribes. Its channel is on the side connection, and exists only while there are marks. Its loss
// affects only the messages that those marks have replaced. The callers hold the marker's turn.

// newHolder returns a consumer that makes the same copies as c, for a queue without a delivery limit
// or a dead-letter route.
func newHolder(c *consumer, ch *channel) *consumer {
	h := newConsumer(c.settings, ch)
	h.background.cancel()
	h.copies.targets = c.copies.targets
	h.acks.each = true
	h.policy.inCrashQueue = true
	h.policy.before43 = false
	h.policy.requeueLimit = noLimit
	h.policy.route = routeUnknown
	return h
}

// openHolder makes sure that the marker has a holder. A new one must have the read permission, or
// marks would pile up that no session can take.
func (m *marker) openHolder(ctx context.Context) error {
	m.lastUsed = time.Now()
	m.dropUnusedHolder()
	if m.current != nil {
		return nil
	}
	// Under a connection limit, the holder could take the slot that its marks need to be released.
	if _, err := m.session.copies.publisher.broker.publishing.get(ctx); err != nil {
		return errors.New(err.Error()) // a rejected login is no missing read permission
	}
	b := m.session.settings.broker
	if err := m.checkReadable(ctx, b.sideDeclarer()); err != nil {
		return err
	}
	ch, err := b.side.channel(ctx)
	if err != nil {
		return err
	}
	m.current = newHolder(m.session, ch)
	return nil
}

// dropUnusedHolder closes a holder that is lost or idle. An idle one stays for a while, because the
// close discards the acks that the queue has not applied yet; see maxForwarded.
func (m *marker) dropUnusedHolder() {
	h := m.current
	switch {
	case h == nil:
		return
	case h.isClosed() || h.ch.abandoned.Load():
		m.reportLostMarks(h)
	case !h.outstanding.isEmpty():
		m.lastUsed = time.Now()
		return
	case time.Since(m.lastUsed) < sideLinger:
		return
	}
	m.current = nil
	h.life.enter(phaseClosed)
	h.settings.broker.start(func() { _ = h.ch.Close() }) // it has nothing left to settle
}

// reportLostMarks cancels the handlers of the messages whose marks the server has requeued.
func (m *marker) reportLostMarks(h *consumer) {
	if m.session.isClosed() {
		return // the runtime cancels them
	}
	for _, mark := range h.outstanding.unsettled(func(d *delivery) bool { return !d.retained }) {
		m.session.notify(settle.Notice{Kind: settle.NoticeLeaseLost, Delivery: mark.replaces, Err: m.markLost(h.ch.lost())})
	}
}

// markLost returns the error for a message whose mark was lost with its holder.
func (m *marker) markLost(cause error) error {
	return fmt.Errorf("rabbit: %w: its copy in queue %q was requeued: %w", settle.ErrLeaseLost, m.queue, copyError(cause))
}
