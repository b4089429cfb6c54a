// Package dispatch decides when an outbox relay publishes each claimed record, and what a failure means. It does
// no I/O, starts no goroutine and reads no clock.
//
// It has two rules:
//
//   - A destination has the state (destination.go). Its window limits its records in flight. It is sick while its
//     calls are late or fail. No lane waits for a sick destination, and those of its records that do not fit
//     into memory are parked unsent.
//   - A failure counts against a record only if the broker has confirmed others meanwhile (blame.go).
//
// A lane is one of the relay's goroutines, each of which claims, publishes and saves one batch at a time.
// A lane calls Add, and then Leave until that returns true. After every change, the relay starts the calls that
// Start returns, and passes their results to Finish.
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
	// OnlyIfSick makes Separate wait until a shared call is late or has failed.
	OnlyIfSick bool
	// Queues are the destinations that are known in advance.
	Queues []string
}

const (
	// patience is how long a lane waits for a batch, and the duration from which a call is late.
	patience = time.Second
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
	calls        int           // that are running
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
	b := &Batch{added: now, chains: make([]*chain, 0, len(records)), finished: make([]*Record, 0, len(records))}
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

// Start returns the calls that can begin now.
func (d *Dispatcher) Start(now time.Time) (calls []*Call) {
	open := make(map[*destination]*Call) // with the key nil if all share their calls
	sickInFlight := 0
	for to := range d.all {
		if to.isSick(now) {
			sickInFlight += to.inFlight
		}
	}
	d.ready = slices.DeleteFunc(d.ready, func(c *chain) bool {
		r := c.records[0]
		if d.Separate && c.to == d.others && c.to.isSick(now) { // any of its destinations may be the cause
			d.isolate(r.To, now)
			c.to = d.destinationOf(r.To)
		}
		to := c.to
		sick := to.isSick(now)
		// Sick destinations share one limit, because the whole broker may be slow.
		if to.inFlight >= to.window || sick && to.inFlight > 0 && sickInFlight >= d.Lanes*d.Batch {
			return false
		}
		var group *destination
		running := d.calls
		if d.Separate {
			group = to
			running = len(to.calls)
		}
		call := open[group]
		if call == nil || len(call.Records) == d.Batch || call.bytes+r.Size > d.Bytes || d.hasFullShare(call, to) {
			if running >= d.Lanes {
				return false
			}
			call = &Call{began: now, confirms: d.evidence.confirms}
			open[group] = call
			calls = append(calls, call)
			d.calls++
		}
		d.join(call, c)
		if sick {
			sickInFlight++
		}
		return true
	})
	return calls
}

// join adds the first record of a chain to a call.
func (d *Dispatcher) join(call *Call, c *chain) {
	to := c.to
	s := call.shareOf(to)
	if s == nil {
		call.shares = append(call.shares, share{to: to, witnessed: d.hasWitness(to, call.began)})
		s = &call.shares[len(call.shares)-1]
		to.calls = append(to.calls, call)
	}
	to.inFlight++
	s.records++
	s.inFlight = to.inFlight
	c.running = true
	call.chains = append(call.chains, c)
	call.Records = append(call.Records, c.records[0])
	call.bytes += c.records[0].Size
}

// Leave reports whether the lane of a batch may claim the next one. If so, it returns the records that have a
// verdict. TakeFinished returns the others later.
func (d *Dispatcher) Leave(b *Batch, now time.Time) (finished []*Record, ok bool) {
	b.prune()
	worthWaiting := func(c *chain) bool {
		behind := len(d.finished) >= d.Batch // the database is slower than the destination
		return !d.Separate || behind || c.records[0].Copy || now.Sub(b.added) < patience && !c.to.isSick(now)
	}
	if slices.ContainsFunc(b.chains, worthWaiting) {
		return nil, false
	}
	var excess []*chain
	capacity := d.capacity(now)
	for _, c := range b.chains {
		if c.running || c.to.load.within(capacity) {
			c.detach()
		} else if d.maySkip(c.to, now) {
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
func (d *Dispatcher) Ended() bool { return d.stopped && d.calls == 0 }

// Pause returns how long a lane waits before its next claim. It is zero unless nothing is being confirmed.
func (d *Dispatcher) Pause(now time.Time) time.Duration {
	e := &d.evidence
	switch {
	case e.outageSince.IsZero():
		return 0
	case d.blocksLanes(e.outageKind):
		return max(min(now.Sub(e.outageSince), d.MaxBackoff), minPause)
	case d.Separate && d.hasHealthy(now):
		return 0
	}
	return minPause
}

// blocksLanes reports whether a kind of failure makes the lanes back off, because other records would fail too.
func (d *Dispatcher) blocksLanes(k Kind) bool {
	return k == Unreachable || k.Unanswered() && !d.Separate
}
