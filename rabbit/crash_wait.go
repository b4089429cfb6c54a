package rabbit

import (
	"errors"
	"maps"
	"time"

	"github.com/settlemq/settle"
)

// This file keeps an interrupted message in its session while it waits for its turn. The runtime
// defers such a message about once a second, and another crash is likely. If each deferral were a
// copy, every crash would duplicate the messages that are between a copy and its ack.

// maxSessionWait is how long a session keeps a waiting message. The next deferral is a copy, which
// restarts the consumer timeout and lets an idle process take the message.
const maxSessionWait = time.Minute

// waitsInSession reports whether v defers d for MaxCrashes, and d can stay unacknowledged.
func (c *consumer) waitsInSession(d *delivery, v settle.Verdict) bool {
	switch {
	case !v.Deferred, d.Crashes == 0, !v.Due.IsZero(), errors.Is(v.Cause, settle.ErrLimited):
		return false
	case c.policy.inCrashQueue, c.stopped(): // no Receive would return it
		return false
	case d.pendingCopy != nil, d.failure != nil, c.policy.nearLimit(d): // its copy is under way or overdue
		return false
	}
	waited := time.Since(c.opened) - d.received
	return waited+v.Delay < min(maxSessionWait, c.settings.maxUnsettled(c.ch.server)/2)
}

// retainWaiting makes Receive return the claimed delivery d again after the delay. The delivery is
// parked, so that it does not keep healthy messages out of the prefetch.
func (c *consumer) retainWaiting(d *delivery, delay time.Duration) {
	next := c.successor(d)
	next.native.Headers = maps.Clone(d.native.Headers) // an observer may still read those of d
	next.Headers = settle.Headers(next.native.Headers)
	next.snoozed = true
	next.due = time.Since(c.opened) + delay
	c.unpark(d)
	c.park(next)
	c.outstanding.replace(d, next)
	time.AfterFunc(delay, c.signalSnoozed)
}
