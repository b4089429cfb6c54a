// Package dispatch decides when an outbox relay publishes each claimed record, and what a failure means. It does
// no I/O, starts no goroutine and reads no clock.
//
// It has two rules:
//
//   - A destination has the state (destination.go). Its window limits its records in flight. It is sick while its
//     calls are late or fail. No lane waits for a sick destination, and those of its records that do not fit
//     into memory are deferred unsent.
//   - A failure counts against a record only if the broker has confirmed others meanwhile (blame.go).
//
// A lane is one of the relay's goroutines, each of which claims, publishes and saves one batch at a time.
// A lane calls Add, and then Leave until that returns true. After every change, and when a call becomes late,
// the relay starts the calls that Start returns (call.go), and passes their results to Finish.
package dispatch

import (
	"slices"
	"time"
)

// Config holds the relay's settings.
type Config struct {
	Lanes, Batch int
	Bytes        int64 // the limit for the bodies of a batch or a call

	PublishTimeout, MaxBackoff, Lease time.Duration

	// Separate gives each destination its own calls, up to Lanes at a time. Otherwise all destinations share
	// that many calls, and a lane waits for its whole batch.
	Separate bool
	// Share restricts Separate to keys and sick destinations. The other records of a batch share one call, in order.
	Share bool
	// Queues are the destinations that are known in advance.
	Queues []string
}

const (
	// Patience is how long a lane waits for a batch, and the duration from which a call is late.
	Patience = time.Second
	// minPause is the shortest pause of a lane during an outage.
	minPause = 50 * time.Millisecond
	// MaxDeferral is the longest delay of a deferred record, apart from the spread of a backlog.
	MaxDeferral = time.Minute
	// holdBackoffs is how long the lanes stay with failing records if nothing else is known to work, in
	// multiples of MaxBackoff.
	holdBackoffs = 3
)

// A Dispatcher holds the records of a relay that have no verdict yet. It is not safe for concurrent use.
type Dispatcher struct {
	Config
	destinations map[string]*destination
	others       *destination  // the destinations that have no entry, or nil
	ready        []*chain      // those that wait for a call, oldest first
	calls        []*Call       // that are running
	batches      int           // that were added
	troubled     time.Time     // when a call was last late or unanswered
	finished     []*Record     // with a verdict, and without a lane
	gap          time.Duration // see spread
	stopped      bool
	evidence     evidence
}

// New returns a dispatcher without records.
func New(c Config) *Dispatcher {
	d := &Dispatcher{Config: c, gap: minGap, destinations: make(map[string]*destination)}
	for _, name := range c.Queues {
		d.destinations[name] = &destination{window: c.Batch}
	}
	return d
}

// Add takes the records of a lane, in the order of their keys.
func (d *Dispatcher) Add(records []*Record, now time.Time) *Batch {
	d.batches++
	b := &Batch{number: d.batches, added: now, chains: make([]*chain, 0, len(records)), finished: make([]*Record, 0, len(records))}
	byKey := make(map[string]*chain)
	for _, r := range records {
		if c := byKey[r.Key]; c != nil {
			c.records = append(c.records, r)
			continue
		}
		c := &chain{records: []*Record{r}, batch: b}
		b.chains = append(b.chains, c)
		if r.Key != "" {
			byKey[r.Key] = c
		}
	}
	for _, c := range b.chains {
		d.enqueue(c)
	}
	return b
}

// enqueue makes a chain wait for its next call, or ends it.
func (d *Dispatcher) enqueue(c *chain) {
	if len(c.records) == 0 || d.stopped {
		d.end(c)
		return
	}
	c.to = d.destinationOf(c.records[0].To)
	d.ready = append(d.ready, c)
}

// end returns the records that a chain has left. Suspects have a verdict already, and the others are released.
func (d *Dispatcher) end(c *chain) {
	for _, r := range slices.Concat(c.suspects, c.records) {
		d.decide(c, r, r.Verdict)
	}
	c.suspects = nil
	c.records = nil
}

// decide gives a record its verdict.
func (d *Dispatcher) decide(c *chain, r *Record, v Verdict) {
	if r.Copy {
		return
	}
	r.Verdict = v
	if v.Action == Sent || v.Action == DeadLetter {
		delete(d.evidence.failures, r.ID)
	}
	if c.batch != nil {
		c.batch.finished = append(c.batch.finished, r)
	} else {
		d.finished = append(d.finished, r)
	}
}

// Leave reports whether the lane of a batch may claim the next one. If so, it returns the records that have a
// verdict. TakeFinished returns the others later.
func (d *Dispatcher) Leave(b *Batch, now time.Time) (finished []*Record, ok bool) {
	b.prune()
	patient := now.Sub(b.added) < Patience
	worthWaiting := func(c *chain) bool {
		behind := len(d.finished) >= d.Batch // the database is slower than the destination
		return !d.Separate || behind || c.records[0].Copy || patient && !c.to.isSick(now)
	}
	if slices.ContainsFunc(b.chains, worthWaiting) {
		return nil, false
	}
	var excess []*chain
	capacity := d.capacity(now)
	for _, c := range b.chains {
		if c.running || c.to.hasCapacity(capacity) {
			c.detach()
		} else if d.maySkip(c.to, now) && !(patient && c.to.isMoving(now)) {
			excess = append(excess, c)
		}
	}
	d.parkUnsent(excess, now)
	b.prune()
	if len(b.chains) > 0 || d.resendConfirmed(b, now) {
		return nil, false
	}
	return b.finished, true
}

// prune removes the chains that have ended or were detached.
func (b *Batch) prune() {
	b.chains = slices.DeleteFunc(b.chains, func(c *chain) bool { return len(c.records) == 0 || c.batch == nil })
}

// detach moves a chain from its lane to the load of its destination.
func (c *chain) detach() {
	c.batch = nil
	for _, r := range slices.Concat(c.suspects, c.records) {
		r.charged = c.to
		c.to.load.records++
		c.to.load.bytes += r.Size
	}
}

// parkUnsent ends chains that wait for a call. Each counts as a try if its destination has just been blamed.
func (d *Dispatcher) parkUnsent(chains []*chain, now time.Time) {
	if len(chains) == 0 {
		return
	}
	verdicts := make(map[*destination]Verdict) // one delay for all, so that one claim finds them again
	for _, c := range chains {
		v, ok := verdicts[c.to]
		if !ok {
			v = d.unsentVerdict(c.to, now)
			verdicts[c.to] = v
		}
		d.spread(c.to, v, len(c.records), now)
		d.hold(c, v, v.Action == Park && v.Kind.lacksDestination())
	}
	parked := make(map[*chain]bool, len(chains))
	for _, c := range chains {
		parked[c] = true
	}
	d.ready = slices.DeleteFunc(d.ready, func(c *chain) bool { return parked[c] })
	for _, c := range chains {
		d.enqueue(c) // its records for other destinations may continue
	}
}

// hold gives the first record of a chain a verdict that makes it wait. With overtake, the later records for its
// destination share the verdict, and the others remain. Otherwise the chain ends.
func (d *Dispatcher) hold(c *chain, v Verdict, overtake bool) {
	first := c.records[0]
	if !overtake {
		first.Verdict = v
		d.end(c)
		return
	}
	var others []*Record
	for _, r := range c.records {
		if r.To == first.To {
			d.decide(c, r, v)
		} else {
			others = append(others, r)
		}
	}
	c.records = others
}

// TakeFinished returns the records that have got their verdict after their lane had left them.
func (d *Dispatcher) TakeFinished() []*Record {
	finished := d.finished
	d.finished = nil
	for _, r := range finished {
		r.charged.load.records--
		r.charged.load.bytes -= r.Size
	}
	return finished
}

// Stop releases the records that are in no call. Running calls still need their Finish.
func (d *Dispatcher) Stop() {
	d.stopped = true
	for _, c := range d.ready {
		d.end(c)
	}
	d.ready = nil
}

// Ended reports whether the dispatcher was stopped and has no running call.
func (d *Dispatcher) Ended() bool { return d.stopped && len(d.calls) == 0 }

// Pause returns how long a lane waits before its next claim. It is zero unless nothing is being confirmed.
func (d *Dispatcher) Pause(now time.Time) time.Duration {
	e := &d.evidence
	length := now.Sub(e.outageSince)
	switch {
	case e.outageSince.IsZero(), d.Separate && d.hasHealthy(now):
		return 0
	case !d.Separate && e.outageKind.Unanswered(): // other records would fail too
		return max(min(length, d.MaxBackoff), minPause)
	case e.outageKind == Unreachable: // likewise, but an unknown destination may wait behind the backlog
		return max(min(length, d.MaxBackoff, holdBackoffs*d.MaxBackoff-length), minPause)
	}
	return minPause
}
