package pulsar

import (
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// This file has messages come again.
//
// On Shared and KeyShared a message that was published alone is nacked: the broker delivers it again,
// to whom it likes, and counts. Elsewhere a nack does more than is asked for. That of
// one message of a batch brings back the whole batch: also what is still with handlers or waits out a
// delay, and, on a broker with its default settings, what is acknowledged. A message in chunks that comes
// again would be put together again, and the library's clock for its first time, which goes on, would
// then throw its chunks away. On Exclusive
// and Failover it brings back all that is unsettled, and the broker may then send
// more than the library has room for, which stops the whole connection. So there the session hands
// the message out again itself: it stays unacknowledged, disturbs no other, and its count, if there is
// one, is the broker's and what this session adds.

// nacks are the entries that were nacked and are not yet on their way to the
// broker: the library sends them after RetryDelay. A close that overtakes a nack would keep the
// broker from counting it.
type nacks struct {
	mu      sync.Mutex // guards what follows
	pending map[entryID]struct{}
	empty   chan struct{} // closed when pending is empty; nil: nobody waits
}

func (n *nacks) add(id client.MessageID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.pending == nil {
		n.pending = make(map[entryID]struct{})
	}
	n.pending[entryOf(id)] = struct{}{}
}

// sent says that the library has sent these.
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

// wait waits until every nack is sent, or for the given time.
func (n *nacks) wait(most time.Duration) {
	n.mu.Lock()
	if len(n.pending) == 0 {
		n.mu.Unlock()
		return
	}
	empty := make(chan struct{})
	n.empty = empty
	n.mu.Unlock()
	timer := time.NewTimer(most)
	defer timer.Stop()
	select {
	case <-empty:
	case <-timer.C:
	}
}

// redelivery has the messages that this session hands out again. All wait equally
// long, so the first is always the next.
type redelivery struct {
	delay time.Duration
	due   chan struct{} // a token when the first is due

	mu      sync.Mutex // guards what follows
	waiting []waiting
	timer   *time.Timer
	ended   bool
}

type waiting struct {
	d  *delivery
	at time.Time
}

func newRedelivery(delay time.Duration) *redelivery {
	return &redelivery{delay: delay, due: make(chan struct{}, 1)}
}

// add has d handed out after the delay.
func (r *redelivery) add(d *delivery) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ended {
		return
	}
	r.waiting = append(r.waiting, waiting{d, time.Now().Add(r.delay)})
	if len(r.waiting) == 1 {
		r.arm()
	}
}

// arm sets the timer for the first. The caller holds mu.
func (r *redelivery) arm() {
	if len(r.waiting) == 0 {
		return
	}
	wait := time.Until(r.waiting[0].at)
	if r.timer == nil {
		r.timer = time.AfterFunc(wait, r.ring)
		return
	}
	r.timer.Reset(wait)
}

func (r *redelivery) ring() {
	select {
	case r.due <- struct{}{}:
	default:
	}
}

// take appends to into what is due, up to most.
func (r *redelivery) take(into []*delivery, most int) []*delivery {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	n := 0
	for n < len(r.waiting) && n < most && !r.waiting[n].at.After(now) {
		into = append(into, r.waiting[n].d)
		n++
	}
	clear(r.waiting[:n])
	r.waiting = r.waiting[n:]
	r.arm()
	return into
}

// forfeit drops what waits of a topic.
func (r *redelivery) forfeit(topic string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	kept := r.waiting[:0]
	for _, w := range r.waiting {
		if w.d.from.topic != topic {
			kept = append(kept, w)
		}
	}
	clear(r.waiting[len(kept):])
	r.waiting = kept
}

func (r *redelivery) end() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ended, r.waiting = true, nil
	if r.timer != nil {
		r.timer.Stop()
	}
}

// giveBack has the messages of deliveries come again whose tokens are spent. A
// failure counts as an attempt. A release or snooze is never nacked, because the broker counts every nack.
func (c *consumer) giveBack(all []*delivery, failed bool) {
	for _, d := range all {
		if id := d.native.ID(); failed && c.set.Type.counts() && alone(id) {
			c.nacks.add(id)
			d.from.native.NackID(id)
			continue
		}
		attempt := d.Attempt
		if failed && c.set.countsAttempts() {
			attempt++
		}
		next := &delivery{from: d.from, run: d.run, turn: d.turn, tried: d.tried}
		next.read(d.native, attempt)
		c.redelivery.add(next)
	}
}

// alone reports whether a message is one entry, and all of it.
func alone(id client.MessageID) bool { return id.BatchSize() <= 1 && !clientlib.IsChunked(id) }
