package pulsar

import (
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// This file redelivers messages.
//
// On Shared and KeyShared, a failed message that is neither batched nor chunked is nacked. The broker
// redelivers it to any consumer and counts the attempt. Elsewhere a nack has side effects.
//
// Nacking one message of a batch redelivers the whole batch. That includes messages that are being
// handled or wait for a delay and, with the broker's default settings, acknowledged messages.
//
// A redelivered chunked message is reassembled, but the library's timer from the first delivery keeps
// running and then discards the new chunks.
//
// On Exclusive and Failover, a nack redelivers all unsettled messages. The broker may then send more
// than the library can buffer, which blocks the whole connection.
//
// In those cases the session redelivers the message locally. It stays unacknowledged and affects no
// other message. Its attempt count, if known, is the broker's count plus the local redeliveries.

// nacks tracks a session's nacked entries until the library sends them, after RetryDelay. Close waits
// for them, because the broker would not count an attempt whose nack was never sent.
type nacks struct {
	mu      sync.Mutex // guards the fields below
	pending map[entryID]struct{}
	empty   chan struct{} // closed when pending becomes empty; nil if nobody waits
}

func (n *nacks) add(id client.MessageID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.pending == nil {
		n.pending = make(map[entryID]struct{})
	}
	n.pending[entryOf(id)] = struct{}{}
}

// sent records that the library has sent the nacks for ids.
func (n *nacks) sent(ids []client.MessageID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, id := range ids {
		delete(n.pending, entryOf(id))
	}
	if n.empty != nil && len(n.pending) == 0 {
		close(n.empty)
		n.empty = nil
	}
}

// wait blocks until all nacks are sent or the timeout passes.
func (n *nacks) wait(timeout time.Duration) {
	n.mu.Lock()
	if len(n.pending) == 0 {
		n.mu.Unlock()
		return
	}
	empty := make(chan struct{})
	n.empty = empty
	n.mu.Unlock()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-empty:
	case <-timer.C:
	}
}

// redelivery is a session's queue of local redeliveries, in the order in which they are due.
type redelivery struct {
	delay time.Duration
	due   chan struct{} // signalled when the first is due
	held  atomic.Int64  // how many of the waiting deliveries count toward MaxHeld

	mu      sync.Mutex // guards the fields below
	waiting []scheduledDelivery
	timer   *time.Timer
	ended   bool
}

type scheduledDelivery struct {
	d    *delivery
	at   time.Time
	held bool
}

func newRedelivery(delay time.Duration) *redelivery {
	return &redelivery{delay: delay, due: make(chan struct{}, 1)}
}

// add schedules d for redelivery after the delay.
func (r *redelivery) add(d *delivery) {
	r.schedule(scheduledDelivery{d: d, at: time.Now().Add(r.delay)})
}

// hold schedules d for the given time. It counts toward MaxHeld until then.
func (r *redelivery) hold(d *delivery, until time.Time) {
	r.schedule(scheduledDelivery{d: d, at: until, held: true})
}

func (r *redelivery) schedule(w scheduledDelivery) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ended {
		return
	}
	if w.held {
		r.held.Add(1)
	}
	i := sort.Search(len(r.waiting), func(i int) bool { return r.waiting[i].at.After(w.at) })
	r.waiting = slices.Insert(r.waiting, i, w)
	if i == 0 {
		r.arm()
	}
}

// arm sets the timer for the first waiting delivery. The caller holds mu.
func (r *redelivery) arm() {
	if len(r.waiting) == 0 {
		return
	}
	wait := time.Until(r.waiting[0].at)
	if r.timer == nil {
		r.timer = time.AfterFunc(wait, r.signal)
		return
	}
	r.timer.Reset(wait)
}

func (r *redelivery) signal() {
	select {
	case r.due <- struct{}{}:
	default:
	}
}

// take appends up to limit due deliveries to into.
func (r *redelivery) take(into []*delivery, limit int) []*delivery {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	n := 0
	for n < len(r.waiting) && n < limit && !r.waiting[n].at.After(now) {
		into = append(into, r.waiting[n].d)
		if r.waiting[n].held {
			r.held.Add(-1)
		}
		n++
	}
	clear(r.waiting[:n])
	r.waiting = r.waiting[n:]
	r.arm()
	return into
}

// dropTopic removes the waiting deliveries of a topic.
func (r *redelivery) dropTopic(topic string) {
	r.drop(func(o *origin) bool { return o.topic == topic })
}

// drop removes the waiting deliveries of the matching origins.
func (r *redelivery) drop(matches func(*origin) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	kept := r.waiting[:0]
	for _, w := range r.waiting {
		if !matches(w.d.from) {
			kept = append(kept, w)
		} else if w.held {
			r.held.Add(-1)
		}
	}
	clear(r.waiting[len(kept):])
	r.waiting = kept
	r.signal() // Receive may be waiting for held messages
}

func (r *redelivery) end() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ended = true
	r.waiting = nil
	if r.timer != nil {
		r.timer.Stop()
	}
}

// redeliver schedules the messages of failed deliveries for their next attempt.
func (c *consumer) redeliver(all []*delivery) {
	for _, d := range all {
		c.redeliverAt(d, settle.Verdict{Action: settle.ActionRetry}, time.Time{})
	}
}

// redeliverAt schedules the message of a finished delivery for redelivery. Unless due is zero, the
// session holds it until then. A release or snooze is never nacked, because the broker counts every
// nack.
func (c *consumer) redeliverAt(d *delivery, v settle.Verdict, due time.Time) {
	failed := v.Action == settle.ActionRetry
	if id := d.native.ID(); failed && due.IsZero() && c.set.Type.countsRedeliveries() && isSingleEntry(id) && !d.countedLocally {
		c.nacks.add(id)
		d.from.native.NackID(id)
		return
	}
	attempt := d.Attempt
	next := &delivery{from: d.from, run: d.run, epoch: d.epoch, ackTried: d.ackTried, countedLocally: d.countedLocally, crashesRead: d.crashesRead}
	if failed && c.set.countsAttempts() {
		attempt++
		next.countedLocally = true
	}
	next.read(d.native, attempt)
	next.Crashes = backend.CrashesAfter(&d.Delivery, v)
	if due.IsZero() {
		c.redelivery.add(next)
	} else {
		c.redelivery.hold(next, due)
	}
}

// isSingleEntry reports whether a message is neither batched nor chunked.
func isSingleEntry(id client.MessageID) bool { return id.BatchSize() <= 1 && !clientlib.IsChunked(id) }
