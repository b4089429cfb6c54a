package rabbit

import (
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file moves a publishing connection that has stalled to another node. A node that is cut off from its
// cluster keeps its clients, and a client cannot tell it from a queue without a leader. So a move must not
// harm the publishes to other queues: the new connection opens first, and the old one finishes its calls.

// leaveInterval is how often a connection that was left checks whether its calls have finished.
const leaveInterval = 100 * time.Millisecond

// moveFrom replaces old with a connection to the next node that accepts one, and reports whether it did.
// The nodes share their topology, so nothing is redeclared.
func (l *link) moveFrom(old *conn) bool {
	b := l.broker
	if len(b.nodes) < 2 || old.left.Load() {
		return false
	}
	n, d, err := l.tryNodes(b.ctx, b.nodesFrom(old.nodeIndex())[1:])
	var next *conn
	if err == nil {
		next, err = l.adopt(n, d, nil)
	}
	if err != nil {
		b.logger.Warn("rabbit: cannot move to another node", "connection", l.role, "node", old.addr, "error", err)
		return false
	}
	if !l.conns.replace(func(c *conn) bool { return c == old }, next) {
		next.discard()
		return false
	}
	old.left.Store(true)
	if !b.start(old.closeAfterCalls) {
		old.discard()
		next.discard() // Close may have missed it
	}
	b.logger.Info("rabbit: moved to another node", "connection", l.role, "from", old.addr, "node", next.addr)
	return true
}

// closeAfterCalls closes a connection that was left, once no call uses it or the Broker closes.
func (c *conn) closeAfterCalls() {
	for c.callers.Load() > 0 && !c.unusable() {
		if !ctxtime.Sleep(c.broker.ctx, leaveInterval) {
			break
		}
	}
	if c.broker.ctx.Err() != nil {
		c.discard()
		return
	}
	_ = c.CloseDeadline(time.Now().Add(maxCloseAnswer)) // the connection is closed even after an error
}

// moveIfSilent tests the connection in the background, after a caller has got no channel in time. It moves
// away from one that opens no channel, unless an alarm explains that.
func (l *link) moveIfSilent() {
	c, ok := l.conns.current()
	if !ok || len(l.broker.nodes) < 2 || c.blocked.Load() != nil || c.probing.Swap(true) {
		return
	}
	l.broker.start(func() {
		defer c.probing.Store(false)
		alarms := c.alarms.Load()
		if !c.answers() && c.alarms.Load() == alarms && l.moveFrom(c) {
			c.discard()
		}
	})
}
