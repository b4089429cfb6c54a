package rabbit

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// This file keeps a destination that confirms nothing, such as a dead-letter queue without a leader,
// from holding up the messages that do not need it. Each copy for it would occupy a settler or a worker
// until its timeout, and its original would occupy the prefetch. So once a copy is overdue, further
// copies for that destination are rejected without being published, and their originals are parked.
//
// The server also blocks a whole channel on its first message for a silent quorum queue. So later
// attempts use a channel of their own, until the destination answers.

// silentTargets are the destinations with an overdue copy, other than the consumed queue.
type silentTargets struct {
	mu  sync.Mutex // guards all and its values
	all map[string]*silence
}

// silence is the state of one such destination.
type silence struct {
	overdue *outgoing
	tried   time.Time // when a copy was admitted after the channel of overdue was given up
	trials  *sender   // publishes those copies; nil before the first
}

// target returns the queue that o goes to. A delay level's queue is named after its exchange.
func (o *outgoing) target() string { return cmp.Or(o.exchange, o.key) }

// pending returns what is needed to check the confirm of an overdue copy later.
func (o *outgoing) pending() *outgoing {
	return &outgoing{exchange: o.exchange, key: o.key, channel: o.channel, serial: o.serial, confirm: o.confirm}
}

// record notes the result of publishing o.
func (t *silentTargets) record(o *outgoing) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.all[o.target()]
	switch {
	case o.isOverdue() && !errors.Is(o.err, settle.ErrBlocked):
		if s == nil {
			s = new(silence)
		}
		if t.all == nil {
			t.all = make(map[string]*silence)
		}
		s.overdue = o.pending()
		t.all[o.target()] = s
	case s != nil && (o.err == nil || errors.Is(o.err, errNack) || errors.Is(o.err, settle.ErrUnroutable)):
		delete(t.all, o.target())
		if s.trials != nil {
			s.trials.closeChannel()
		}
	case s != nil:
		s.tried = time.Time{} // the attempt showed nothing about the target
	}
}

// route gives o the separate sender of its target, if that has not answered since it fell silent.
func (t *silentTargets) route(o *outgoing, b *Broker) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.all[o.target()]
	if s == nil || s.overdue.confirm.Acked() {
		return
	}
	if s.trials == nil {
		s.trials = newSender(b, defaultWindow)
	}
	o.via = s.trials
}

// waits reports whether the target has yet to confirm an overdue copy.
func (t *silentTargets) waits(target string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.all[target]
	return s != nil && s.overdue.awaitsConfirm()
}

// admit reports whether a copy may be published to the target. If the overdue copy will never be
// confirmed, it admits one other copy, whose result decides for the rest.
func (t *silentTargets) admit(target string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.all[target]
	switch {
	case s == nil, s.overdue.confirm.Acked():
		return true
	case s.overdue.awaitsConfirm(), time.Since(s.tried) < copyTimeout:
		return false
	}
	s.tried = time.Now()
	return true
}

// silentError returns the rejection of a copy for a silent target.
func silentError(target string) error {
	return &settle.RefusedError{Reason: fmt.Sprintf("queue %q, which does not confirm messages and may have no leader", target), Err: settle.ErrUnconfirmed}
}

// awaitCopy leaves the delivery at i unsettled while its copy is overdue.
func (c *consumer) awaitCopy(s *settleCall, i int) {
	d := s.delivery(i)
	target := d.pendingCopy.target()
	if !c.settings.state.silent.waits(target) {
		c.leaveUnsettled(s, i, fmt.Errorf("rabbit: %w: still waiting for the confirm of the republished message", settle.ErrUnconfirmed))
		return
	}
	c.park(d)
	c.leaveUnsettled(s, i, silentError(target))
}
