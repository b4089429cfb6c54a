package pulsar

import (
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// tracker holds the unsettled deliveries of one session, and lives as long as the session.
//
// It enforces two rules that the broker and the client library do not: a delivery is settled once, and
// a message is with one handler of the session at a time. The broker would apply a late ack of an old
// delivery to the redelivery that someone else may have by then, so a finished delivery can never be
// claimed again.
type tracker struct {
	timeout time.Duration // AckTimeout; 0 for none
	start   time.Time
	shared  bool // the subscription is Shared or KeyShared
	// expired is called, without mu held, with the deliveries that exceeded the timeout.
	expired func([]*delivery)

	mu     sync.Mutex // guards the fields below, and each delivery's state and timeout fields
	owners owners
	acked  recentAcks // nil until the first ack
	ended  bool       // the session has ended
	// inactive holds the Failover topics on which another consumer is active. The value is true once a
	// message of the topic has arrived anyway.
	inactive map[string]bool
	// epochs counts the takeovers of each topic by another consumer. A message from an earlier epoch
	// is dropped, because the other consumer has settled it or the broker will redeliver it.
	epochs map[string]uint16

	oldest, newest *delivery // a list in order of arrival; used only with AckTimeout
	timer          *time.Timer
	firing         sync.WaitGroup // running calls of expired
}

func newTracker(timeout time.Duration, expired func([]*delivery)) *tracker {
	return &tracker{timeout: timeout, start: time.Now(), expired: expired, owners: newOwners()}
}

// admit starts tracking the arrived deliveries and returns them in admitted. It drops duplicates, and
// messages of an inactive topic, an earlier epoch or a lost link. Duplicates of acknowledged messages
// are returned in done.
//
// If any other message is already in flight, the broker has redelivered it. The new delivery then owns
// the message, and the old one is finished and returned in revoked.
func (w *tracker) admit(arrived []*delivery) (admitted, revoked, done []*delivery) {
	now := int64(time.Since(w.start))
	w.mu.Lock()
	defer w.mu.Unlock()
	admitted = arrived[:0]
	for _, d := range arrived {
		if _, lost := w.inactive[d.from.topic]; lost || d.epoch != w.epochs[d.from.topic] || d.from.isUnlinked() {
			continue
		}
		switch inFlight, acked := w.duplicate(d); {
		case inFlight:
			continue
		case acked:
			done = append(done, d)
			continue
		}
		admitted = append(admitted, d)
		if old := w.owners.set(d); old != nil {
			w.finish(old)
			revoked = append(revoked, old)
		}
		w.watch(d, now)
	}
	return admitted, revoked, done
}

var errSettled = fmt.Errorf("pulsar: %w: the delivery is already settled or was revoked", settle.ErrLeaseLost)

// claim reserves a delivery for a Settle call. It fails if the delivery is claimed or finished. The
// handler has returned, so the timeout stops, however long the settlement takes. The caller holds mu.
func (w *tracker) claim(d *delivery) error {
	if d.state != stateInFlight {
		return errSettled
	}
	d.state = stateClaimed
	w.unwatch(d)
	return nil
}

// unclaim ends the claim on a delivery that could not be settled. The caller holds mu.
func (w *tracker) unclaim(d *delivery) {
	if d.state == stateClaimed {
		d.state = stateInFlight
	}
}

// finish stops tracking d, which can then no longer be settled. The caller holds mu.
func (w *tracker) finish(d *delivery) {
	if d.state == stateFinished {
		return
	}
	d.state = stateFinished
	w.unwatch(d)
	w.owners.remove(d)
}

// deactivate marks a Failover topic as inactive, starts a new epoch, and revokes the topic's in-flight
// deliveries.
func (w *tracker) deactivate(topic string) (revoked []*delivery) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.inactive == nil {
		w.inactive = make(map[string]bool)
		w.epochs = make(map[string]uint16)
	}
	w.inactive[topic] = false
	w.epochs[topic]++
	return w.revoke(func(o *origin) bool { return o.topic == topic })
}

// revoke finishes and returns the deliveries of the matching origins. The caller holds mu.
func (w *tracker) revoke(matches func(*origin) bool) (revoked []*delivery) {
	for d := range w.owners.all() {
		if matches(d.from) {
			revoked = append(revoked, d)
		}
	}
	for _, d := range revoked {
		w.finish(d)
	}
	return revoked
}

// epoch returns the current epoch of a topic, and whether the topic is inactive.
func (w *tracker) epoch(topic string) (epoch uint16, inactive bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, inactive = w.inactive[topic]
	return w.epochs[topic], inactive
}

// fetched returns the epoch for a message that has just arrived. unexpected is true for the first
// message since the topic became inactive.
func (w *tracker) fetched(topic string) (epoch uint16, unexpected bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if came, inactive := w.inactive[topic]; inactive && !came {
		w.inactive[topic] = true
		unexpected = true
	}
	return w.epochs[topic], unexpected
}

// activate marks a topic as active again.
func (w *tracker) activate(topic string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.inactive, topic)
}

// end stops the timer.
func (w *tracker) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ended = true
	if w.timer != nil {
		w.timer.Stop()
	}
}

// reset frees all tracked deliveries. It is called after end.
func (w *tracker) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.owners = newOwners()
	w.oldest = nil
	w.newest = nil
}
