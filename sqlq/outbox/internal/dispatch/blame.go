package dispatch

import (
	"slices"
	"time"
)

// This file turns results into verdicts. An error does not say whether it concerns one record, its destination
// or the whole broker. A failure therefore counts only if the broker has confirmed other records.
//
// The table gives the verdict for each result and each kind of evidence. "Park 3" means that the third such
// failure of a record is parked, and that the earlier ones are deferred. A test runs every cell.
//
//	result        | none       | alone        | beside       | between      | witness
//	Accepted      | Sent       | Sent         | Sent         | Sent         | Sent
//	Invalid       | DeadLetter | DeadLetter   | DeadLetter   | DeadLetter   | DeadLetter
//	Panicked      | Park       | Park         | Park         | Park         | Park
//	UnknownQueue  | Park       | Park         | Park         | Park         | Park
//	Rejected      | Defer      | DeadLetter 3 | DeadLetter 2 | DeadLetter 2 | DeadLetter 2
//	Missing       | Defer      | Park 3       | Park 2       | Park 2       | Park
//	Misconfigured | Defer      | Defer        | Park 2       | Park 2       | Park
//	Busy          | Defer      | Defer        | Park         | Park 2       | Park
//	Timeout       | Defer      | Defer        | Park         | Park 2       | Park
//	Unconfirmed   | Defer      | Defer        | Park 4       | Park 4       | Park 2
//	Unavailable   | Defer      | Defer        | Park 3       | Park 4       | Park 3
//	Unreachable   | Defer      | Defer        | Park 3       | Park 4       | Park 3
//
// The evidence is:
//
//   - none: several records fail, and the broker confirms nothing.
//   - alone: no other record is published.
//   - beside: the same call confirms a later record.
//   - between: the broker confirms another record between two failures.
//   - witness: the destination has failed since before another one's recent confirm; see hasWitness. In the last
//     three rows, the failed calls of its other records count too.
//
// An Unconfirmed record is published once more before it gets a verdict. The later records of a key are released
// behind a parked or deferred one, with two exceptions. Those for other destinations overtake a record that lacks
// its destination, and the next one is tried after a second rejection; see applyRejection.

const (
	// maxStrikes is how often an ambiguous failure must occur before it counts.
	maxStrikes = 3
	// maxFailures limits the records whose failures are remembered.
	maxFailures = 10000
	// configGrace is how long a configuration error holds back all records of a key.
	configGrace = 5 * time.Second
)

// evidence is what the relay has seen of the whole broker.
type evidence struct {
	confirms    int                 // the number of calls with a confirm
	failures    map[string]*failure // by record id
	outageSince time.Time           // the first deferral since the last confirm, or zero
	outageKind  Kind                // the reason of the latest
	refused     refusals            // since the last confirm
}

// A failure is the history of a record that was not confirmed.
type failure struct {
	confirms int  // of the relay, before the record's last failure ended
	strikes  int  // how often it failed while others were confirmed
	rejected bool // its last failure was a rejection
}

// refusals counts the rejections and denials of records that have no strike.
type refusals struct {
	first   string // the id of the first record
	count   int
	several bool // there was another record
}

func (r *refusals) add(id string) {
	if r.count == 0 {
		r.first = id
	}
	r.count++
	r.several = r.several || r.first != id
}

// failureOf returns a record's history, and adds it if it is missing.
func (e *evidence) failureOf(id string) *failure {
	if f := e.failures[id]; f != nil {
		return f
	}
	if e.failures == nil {
		e.failures = make(map[string]*failure)
	}
	for other := range e.failures { // evict any entry: the oldest may be the next to be tried
		if len(e.failures) < maxFailures {
			break
		}
		delete(e.failures, other)
	}
	e.failures[id] = &failure{confirms: e.confirms}
	return e.failures[id]
}

// hasWitness reports whether a destination confirms nothing, while another one has recently confirmed a
// record and has not failed since.
func (d *Dispatcher) hasWitness(to *destination, now time.Time) bool {
	if to.failingSince.IsZero() || to == d.others {
		return false
	}
	for other := range d.all {
		recent := now.Sub(other.confirmed) <= d.Lease+d.PublishTimeout
		if recent && other.failingSince.IsZero() && !other.confirmed.Before(to.failingSince) {
			return true
		}
	}
	return false
}

// A try is the failure of the first record of a chain, with the evidence against it.
type try struct {
	Result
	call      *Call
	beside    bool          // the call has confirmed other records
	witnessed bool          // its destination had a witness before and after the call
	spread    time.Duration // see Dispatcher.spread
}

// Finish applies the results of a call, one for each of its records. It returns the length of the outage that
// a confirm has ended, or 0.
func (d *Dispatcher) Finish(call *Call, results []Result, now time.Time) (outage time.Duration) {
	d.calls = slices.DeleteFunc(d.calls, func(other *Call) bool { return other == call })
	e := &d.evidence
	lastConfirmed := -1
	for i, result := range results {
		if result.Kind == Accepted {
			lastConfirmed = i
		}
	}
	if lastConfirmed >= 0 {
		if !e.outageSince.IsZero() {
			outage = now.Sub(e.outageSince)
		}
		*e = evidence{confirms: e.confirms + 1, failures: e.failures}
	}
	for _, s := range call.shares {
		d.observe(call, s, results, now)
	}
	tries := make(map[*destination]try, len(call.shares))
	for _, s := range call.shares {
		witnessed := s.witnessed && d.hasWitness(s.to, now)
		if witnessed {
			s.to.strikes++
			e.refused = refusals{} // the broker does not refuse every record
		}
		tries[s.to] = try{call: call, witnessed: witnessed, spread: s.to.retries.wait(now)}
	}
	waiting := len(d.ready)
	for i, c := range call.chains {
		t := tries[c.to]
		t.Result = results[i]
		// The end of a late call may just not have had its turn, and a rejection of all may have begun in the call.
		doubtful := t.Kind == Rejected || t.Kind.Unanswered() && now.Sub(call.began) >= Patience
		t.beside = i < lastConfirmed || lastConfirmed >= 0 && !doubtful
		c.running = false
		d.apply(c, t, now)
		d.enqueue(c)
	}
	d.parkBehindSilence(call, results, d.ready[:waiting], now)
	return outage
}

// parkBehindSilence parks the waiting records of the destinations that have not answered a call. The newest
// stays as the next probe, because it is the least likely to have failed before.
func (d *Dispatcher) parkBehindSilence(call *Call, results []Result, waiting []*chain, now time.Time) {
	hasProbe := make(map[*destination]bool) // has an entry for each such destination
	for i, result := range results {
		if !result.Kind.concernsConnection() {
			continue
		}
		if to := call.chains[i].to; !to.failingSince.IsZero() {
			hasProbe[to] = false
		}
	}
	if len(hasProbe) == 0 {
		return
	}
	var parked []*chain
	for _, c := range slices.Backward(waiting) {
		if has, silent := hasProbe[c.to]; has {
			parked = append(parked, c)
		} else if silent {
			hasProbe[c.to] = true
		}
	}
	d.parkUnsent(parked, now)
}

// apply applies the result of the first record of a chain.
func (d *Dispatcher) apply(c *chain, t try, now time.Time) {
	r := c.records[0]
	switch {
	case r.Copy: // only its confirm matters
		c.records = nil
	case t.Kind == Accepted:
		for _, overtaken := range c.suspects {
			d.decide(c, overtaken, Verdict{Action: DeadLetter, Result: overtaken.Verdict.Result})
		}
		c.suspects = nil
		d.advance(c, Verdict{Action: Sent})
	case t.Kind == Invalid:
		d.advance(c, Verdict{Action: DeadLetter, Result: t.Result})
	case t.Kind == Panicked, t.Kind == UnknownQueue:
		d.hold(c, Verdict{Action: Park, Result: t.Result}, t.Kind.lacksDestination())
	case d.stopped: // the shutdown may have caused the failure
	case t.Kind == Unconfirmed && !r.repeated:
		r.repeated = true
	case t.Kind == Rejected:
		d.applyRejection(c, t, now)
	default:
		d.applyFailure(c, t, now)
	}
}

// advance gives the first record of a chain its final verdict.
func (d *Dispatcher) advance(c *chain, v Verdict) {
	d.decide(c, c.records[0], v)
	c.records = c.records[1:]
}

// note records the failure of a chain's first record. It reports whether the broker confirmed a record between the
// previous failure and this call.
func (d *Dispatcher) note(c *chain, t try) (f *failure, between bool) {
	e := &d.evidence
	r := c.records[0]
	f = e.failureOf(r.ID)
	between = t.call.confirms > f.confirms
	f.confirms = e.confirms
	refusal := t.Kind == Rejected || t.Kind.lacksDestination()
	switch {
	case !refusal || between || t.witnessed:
	case t.beside: // a denial of all may have begun or ended in the call, so only the next failure counts
		f.confirms--
	case f.strikes == 0:
		e.refused.add(r.ID)
		sharesVerdict := func(later *Record) bool { return later.To == r.To } // see Dispatcher.hold
		if t.Kind.lacksDestination() && slices.ContainsFunc(c.records[1:], sharesVerdict) {
			e.refused.several = true
		}
	}
	return f, between
}

// applyRejection dead-letters a record that is rejected twice while others are confirmed, or repeatedly as the
// only one. Without any confirm, the next record of its key shows whether the broker accepts others.
func (d *Dispatcher) applyRejection(c *chain, t try, now time.Time) {
	r := c.records[0]
	f, between := d.note(c, t)
	again := f.rejected
	f.rejected = true
	refused := d.evidence.refused
	switch {
	case between, again && t.witnessed, !refused.several && refused.count >= maxStrikes && refused.first == r.ID:
		d.advance(c, Verdict{Action: DeadLetter, Result: t.Result})
	case again || len(c.suspects) > 0:
		r.Verdict = d.deferral(t, now)
		c.suspects = append(c.suspects, r)
		c.records = c.records[1:]
	default:
		d.hold(c, d.deferral(t, now), false)
	}
}

// resendConfirmed publishes a copy of a batch's last confirmed record, if several records have been rejected since.
// On an idle outbox, nothing else would show whether the broker still accepts any. It reports whether the lane
// must wait for the copy, which happens once per batch.
func (d *Dispatcher) resendConfirmed(b *Batch, now time.Time) bool {
	if b.resent || d.stopped || !d.evidence.refused.several {
		return false
	}
	var last *Record
	unexplained := false
	for _, r := range b.finished {
		switch v := r.Verdict; {
		case v.Action == Sent && !r.Once:
			last = r
		case v.Action == Defer && v.Kind == Rejected:
			unexplained = unexplained || !d.hasWitness(d.destinationOf(r.To), now)
		}
	}
	if last == nil || !unexplained {
		return false
	}
	again := *last
	again.Copy = true
	c := &chain{records: []*Record{&again}, batch: b}
	b.chains = append(b.chains, c)
	b.resent = true
	d.enqueue(c)
	return true
}

// applyFailure parks or defers a record that may succeed later.
func (d *Dispatcher) applyFailure(c *chain, t try, now time.Time) {
	r := c.records[0]
	to := c.to
	f, between := d.note(c, t)
	f.rejected = false
	lacking := t.Kind.lacksDestination()
	refused := d.evidence.refused
	struck := between || t.witnessed || t.beside && !lacking
	if struck {
		f.strikes++
	}
	var counts bool
	switch t.Kind {
	case Timeout:
		counts = struck
	case Busy:
		counts = f.strikes > 0
	case Missing, Misconfigured:
		lone := t.Kind == Missing && refused.count >= maxStrikes && len(c.records) == 1
		counts = struck || !refused.several && (f.strikes > 0 || lone)
	default: // these usually concern the whole broker
		counts = struck && max(f.strikes, to.strikes) >= maxStrikes
	}
	if own := d.isolate(r.To, now); own != nil && !t.Kind.Unanswered() {
		own.failingSince = t.call.began
	}
	v := Verdict{Action: Park, Delay: t.spread, Result: t.Result}
	if !counts {
		v = d.deferral(t, now)
		if v.Outage {
			to.failure = t.Err
		}
		inGrace := t.Kind == Misconfigured && (!v.Outage || now.Sub(d.evidence.outageSince) <= configGrace)
		lacking = lacking && !t.beside && !inGrace
	} else if t.witnessed {
		to.blamed = t.Result
		to.blamedAt = now
	}
	d.spread(to, v, 1, now)
	d.hold(c, v, lacking)
}

// deferral returns the verdict of a failure that does not count. Its delay equals the length of the outage, so
// it doubles with each try.
func (d *Dispatcher) deferral(t try, now time.Time) Verdict {
	e := &d.evidence
	v := Verdict{Action: Defer, Delay: 2*minPause + t.spread, Result: t.Result, Lone: !e.refused.several}
	if e.confirms > t.call.confirms {
		return v
	}
	if e.outageSince.IsZero() {
		e.outageSince = now
	}
	e.outageKind = t.Kind
	length := now.Sub(e.outageSince)
	limit := MaxDeferral
	// Lanes that back off reach newer records only if the failing ones wait longer than they do.
	if t.Kind.Unanswered() && (d.Separate || length <= holdBackoffs*d.MaxBackoff) {
		limit = d.MaxBackoff
	}
	v.Outage = true
	v.Delay = max(min(length, limit), 2*minPause) + t.spread
	return v
}
