package pulsar

import (
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// work is what a session has received and not settled. It keeps what neither
// the broker nor the client library does: that a delivery is settled once, and
// that a message is with one handler of the session at a time. The broker takes a late
// acknowledgement of an old delivery for one of the copy that somebody else may have
// by then; here each delivery has a token, which is spent once.
type work struct {
	timeout time.Duration // AckTimeout; 0: none
	epoch   time.Time
	shared  bool // the subscription is Shared or KeyShared
	// expired is told, outside the lock, which deliveries were taken away
	// because their time was over.
	expired func([]*delivery)

	mu     sync.Mutex // guards what follows and the lower part of each delivery
	owners owners
	acked  echoes // nil: nothing yet
	ended  bool   // the session is over
	// theirs are the topics of a Failover subscription that are another
	// consumer's now; true: a message of it has come all the same.
	theirs map[string]bool
	// turns counts how often another has taken each over. What was fetched in an earlier turn is void: the other
	// has settled it, or the broker sends it again.
	turns map[string]uint16

	oldest, newest *delivery // in the order of arrival, if there is an AckTimeout
	timer          *time.Timer
	firing         sync.WaitGroup // calls of expired under way
}

func newWork(timeout time.Duration, expired func([]*delivery)) *work {
	return &work{timeout: timeout, epoch: time.Now(), expired: expired, owners: newOwners()}
}

// admit takes in what has arrived and returns it, without what is of a topic
// that is another's now, and without echoes: done are those of what is acknowledged. If any other message is in work already,
// the newer delivery is its owner and the older loses its token: the broker has
// given the message out again, whatever the reason. Those that lost it are returned too.
func (w *work) admit(arrived []*delivery) (in, taken, done []*delivery) {
	now := int64(time.Since(w.epoch))
	w.mu.Lock()
	defer w.mu.Unlock()
	in = arrived[:0]
	for _, d := range arrived {
		if _, lost := w.theirs[d.from.topic]; lost || d.turn != w.turns[d.from.topic] {
			continue
		}
		switch inWork, acked := w.echo(d); {
		case inWork:
			continue
		case acked:
			done = append(done, d)
			continue
		}
		in = append(in, d)
		if old := w.owners.take(d); old != nil {
			w.leave(old)
			taken = append(taken, old)
		}
		w.watch(d, now)
	}
	return in, taken, done
}

// claim takes a delivery in hand for a Settle call. It fails when the token is
// spent. The handler has ended, and so does the time of the delivery, however long its
// settlement takes. The caller holds mu.
func (w *work) claim(d *delivery) error {
	if d.state != inWork {
		return fmt.Errorf("pulsar: %w: the delivery is already settled or was revoked", settle.ErrLeaseLost)
	}
	d.state = inHand
	w.unwatch(d)
	return nil
}

// putBack ends the claim on a delivery that could not be settled. The caller
// holds mu.
func (w *work) putBack(d *delivery) {
	if d.state == inHand {
		d.state = inWork
	}
}

// leave spends the token of d. The caller holds mu.
func (w *work) leave(d *delivery) {
	if d.state == over {
		return
	}
	d.state = over
	w.unwatch(d)
	w.owners.leave(d)
}

// forfeit takes away all that is in work of a topic, which is another's until regain.
func (w *work) forfeit(topic string) (taken []*delivery) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.theirs == nil {
		w.theirs, w.turns = make(map[string]bool), make(map[string]uint16)
	}
	w.theirs[topic] = false
	w.turns[topic]++
	for d := range w.owners.all() {
		if d.from.topic == topic {
			taken = append(taken, d)
		}
	}
	for _, d := range taken {
		w.leave(d)
	}
	return taken
}

// turn is the one that a topic is in, and whether the topic is another's.
func (w *work) turn(topic string) (turn uint16, theirs bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, theirs = w.theirs[topic]
	return w.turns[topic], theirs
}

// fetched is the turn in which a message of a topic has come now. odd: the topic is another's, and this is the first since.
func (w *work) fetched(topic string) (turn uint16, odd bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if came, theirs := w.theirs[topic]; theirs && !came {
		w.theirs[topic], odd = true, true
	}
	return w.turns[topic], odd
}

// regain ends forfeit.
func (w *work) regain(topic string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.theirs, topic)
}

// end stops the timer.
func (w *work) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ended = true
	if w.timer != nil {
		w.timer.Stop()
	}
}

// empty lets go of all that is in work, after end.
func (w *work) empty() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.owners, w.oldest, w.newest = newOwners(), nil, nil
}
