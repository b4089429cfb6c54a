package dispatch

import (
	"maps"
	"slices"
	"time"
)

// A destination is the state of one value of Record.To.
type destination struct {
	window   int     // the limit for inFlight
	inFlight int     // its records in calls
	calls    []*Call // that are running, oldest first
	load     load    // its records that no lane waits for, with the later ones of their keys

	sickSince    time.Time     // when the first of consecutive late or failed calls began, or zero
	failingSince time.Time     // since when it has failed without any confirm, or zero
	answered     time.Time     // when its last call ended
	confirmed    time.Time     // its last confirm
	overtaken    time.Time     // when the latest call with a confirm began
	took         time.Duration // the duration of that call
	latency      time.Duration // the duration of the last call in which every record was answered
	moved        time.Time     // see isMoving

	partlySilentUntil time.Time // see isPartlySilent
	untried           bool      // it was isolated as a possible cause of failures, and has confirmed nothing yet

	strikes  int       // the calls since failingSince that had a witness
	blamed   Result    // the last failure that counted as a try because of a witness
	blamedAt time.Time // when; zero after a confirm
	failure  error     // the last one of an outage; nil after a confirm

	retries, overflow pacer // for its records that failed, and for those without capacity
}

// A load is an amount of records in memory.
type load struct {
	records int
	bytes   int64
}

// hasCapacity reports whether the destination's load is below a limit. If it is slow but confirms, its records in
// flight do not count, so that the next ones are ready when a call ends.
func (to *destination) hasCapacity(limit load) bool {
	if to.took >= Patience && to.failingSince.IsZero() {
		limit.records += min(to.inFlight, limit.records)
	}
	return to.load.records < limit.records && to.load.bytes < limit.bytes
}

// sickFor returns how long the destination's calls have been late or failing, and whether they are.
func (to *destination) sickFor(now time.Time) (time.Duration, bool) {
	if !to.sickSince.IsZero() {
		return now.Sub(to.sickSince), true
	}
	waited := to.waited(now)
	return waited, waited >= Patience
}

func (to *destination) isSick(now time.Time) bool {
	_, sick := to.sickFor(now)
	return sick
}

// isMoving reports whether a destination has just answered a call in time, or has just ended an idle period. An
// earlier late call then says little about its next records.
func (to *destination) isMoving(now time.Time) bool {
	return to.failingSince.IsZero() && now.Sub(to.moved) < Patience
}

// wake notes that a record waits for the destination, which may end an idle period.
func (to *destination) wake(now time.Time) {
	if to.inFlight == 0 && to.load.records == 0 && to.overflow.wait(now) == 0 {
		to.moved = now
	}
}

// isPartlySilent reports whether some records have recently timed out while later ones were confirmed, as when one
// partition of a topic has no leader.
func (to *destination) isPartlySilent(now time.Time) bool { return now.Before(to.partlySilentUntil) }

// failedFor returns how long the destination has failed without any confirm.
func (to *destination) failedFor(now time.Time) time.Duration {
	if to.failingSince.IsZero() {
		return 0
	}
	return now.Sub(to.failingSince)
}

// waited returns the age of the oldest running call.
func (to *destination) waited(now time.Time) time.Duration {
	if len(to.calls) == 0 {
		return 0
	}
	return now.Sub(to.calls[0].began)
}

// A relay may have countless destinations, such as routing keys. The first get an entry immediately, and the
// others when they fail, or while the entry that they share is sick.
const (
	firstDestinations = 16
	maxDestinations   = 64
)

func (d *Dispatcher) destinationOf(name string) *destination {
	if to := d.destinations[name]; to != nil {
		return to
	}
	if len(d.destinations) < firstDestinations {
		d.destinations[name] = &destination{window: d.Batch}
		return d.destinations[name]
	}
	if d.others == nil {
		d.others = &destination{window: d.Batch}
	}
	return d.others
}

// isolate gives a destination its own entry, and returns that. It returns nil if the destination has one already,
// or if too many are in use.
func (d *Dispatcher) isolate(name string, now time.Time) *destination {
	limit := len(d.Queues) + maxDestinations
	if d.destinations[name] != nil {
		return nil
	}
	maps.DeleteFunc(d.destinations, func(other string, to *destination) bool {
		idle := len(d.destinations) >= limit && to.inFlight == 0 && to.load.records == 0
		stale := now.Sub(to.answered) > d.PublishTimeout // it may never be used again
		return idle && (stale || !to.isSick(now)) && !slices.Contains(d.Queues, other)
	})
	if len(d.destinations) < limit {
		d.destinations[name] = &destination{window: d.Batch, untried: true}
	}
	return d.destinations[name]
}

// all yields every entry.
func (d *Dispatcher) all(yield func(*destination) bool) {
	for _, to := range d.destinations {
		if !yield(to) {
			return
		}
	}
	if d.others != nil {
		yield(d.others)
	}
}

// hasHealthy reports whether any destination is not sick.
func (d *Dispatcher) hasHealthy(now time.Time) bool {
	for to := range d.all {
		if !to.isSick(now) {
			return true
		}
	}
	return false
}

// capacity returns the limit for a destination's load. The sick ones share as much as the lanes hold.
func (d *Dispatcher) capacity(now time.Time) load {
	sick := 0
	for to := range d.all {
		if to.isSick(now) {
			sick++
		}
	}
	sick = max(sick, 1)
	return load{max(d.Lanes*d.Batch/sick, 1), int64(d.Lanes) * d.Bytes / int64(sick)}
}

// maySkip reports whether a destination's backlog is worth parking, which writes each of its rows. It is if
// another destination is healthy, and eventually in any case, because an unknown one may wait behind it.
func (d *Dispatcher) maySkip(to *destination, now time.Time) bool {
	for other := range d.all {
		if other != to && !other.isSick(now) {
			return true
		}
	}
	length, sick := to.sickFor(now)
	return sick && length > holdBackoffs*d.MaxBackoff
}

// A tally sums up the results of one destination in a call.
type tally struct {
	confirmed, unanswered int
	failed, rejected      bool
	overtaken             bool // a later record was confirmed, so the unanswered ones do not wait in a queue
}

func (to *destination) tallyOf(call *Call, results []Result) tally {
	t := tally{overtaken: to.overtaken.After(call.began)}
	for i, c := range call.chains {
		switch k := results[i].Kind; {
		case c.to != to:
		case k == Accepted:
			t.confirmed++
			t.overtaken = t.overtaken || t.unanswered > 0
		case k == Rejected:
			t.rejected = true
		case k.concernsDestination() && (k != Unconfirmed || c.records[0].repeated):
			t.failed = true
			if k.Unanswered() {
				t.unanswered++
			}
		}
	}
	return t
}

// observe updates a destination with the results of its share of a call.
func (d *Dispatcher) observe(call *Call, s share, results []Result, now time.Time) {
	to := s.to
	t := to.tallyOf(call, results)
	took := now.Sub(call.began)
	late := took >= Patience
	inFlight := max(s.inFlight, to.inFlight)
	to.answered = now
	to.forget(call)
	if late || t.unanswered > 0 {
		d.troubled = now
	}
	anyUnanswered := slices.ContainsFunc(results, func(r Result) bool { return r.Kind.concernsConnection() })
	if d.Share && late && !t.failed && (s.records == 0 || anyUnanswered) {
		return // another destination made the call late, and the time of this one's answers is unknown
	}
	if d.Separate && late && t.unanswered > 0 && t.overtaken && call.Timeout == d.PublishTimeout {
		to.partlySilentUntil = now.Add(2 * d.PublishTimeout)
		to.window = d.Lanes * d.Batch // the healthy part has a backlog by now
	}
	switch {
	case t.unanswered == 0:
		to.window = d.grow(to.window, inFlight, took)
		to.latency = took
	case t.overtaken && t.confirmed > 0:
		to.window = min(max(to.window, 2*inFlight), d.Lanes*d.Batch)
	case t.overtaken:
	case to.isPartlySilent(now): // the call may have had only records for the silent part
		to.window = max(to.window-t.unanswered, 1)
	default:
		to.window = max(t.confirmed/2, 1)
	}
	switch {
	case !t.failed && !late:
		to.sickSince = time.Time{}
		to.moved = now
	case to.sickSince.IsZero():
		to.sickSince = call.began
	}
	switch {
	case t.confirmed > 0:
		to.confirm(call, now)
		to.took = took
		if d.Share && !t.failed && to != d.others {
			to.clearSuspicion(call.began)
		}
	case !t.failed && !t.rejected, !to.failingSince.IsZero(), to.confirmed.After(call.began):
	case t.unanswered > 0: // a confirm during the call may precede an outage
		to.failingSince = now
	default:
		to.failingSince = call.began
	}
}

// forget stops counting a call toward the destination's limits.
func (to *destination) forget(call *Call) {
	s := call.shareOf(to)
	to.inFlight -= s.records
	s.records = 0
	to.calls = slices.DeleteFunc(to.calls, func(other *Call) bool { return other == call })
}

// clearSuspicion forgets the mixed calls that began before a confirmed one. They wait for another destination.
func (to *destination) clearSuspicion(before time.Time) {
	for _, call := range slices.Clone(to.calls) {
		if call.isMixed() && call.began.Before(before) {
			to.forget(call)
		}
	}
}

// grow returns the window after a call that was answered. It aims at calls that take half of PublishTimeout, so
// that the relays of an outbox together do not overload a throttled destination. It at most doubles.
func (d *Dispatcher) grow(window, inFlight int, took time.Duration) int {
	next := 2 * inFlight
	if aim := d.PublishTimeout / 2; 2*took > aim {
		next = int(float64(inFlight) * aim.Seconds() / took.Seconds())
	}
	return min(max(next, d.Batch), 2*window, d.Lanes*d.Batch)
}

func (to *destination) confirm(call *Call, now time.Time) {
	to.confirmed = now
	if call.began.After(to.overtaken) {
		to.overtaken = call.began
	}
	if to.failedFor(now) >= Patience {
		to.overflow = pacer{} // its waits were meant for the outage
	}
	to.untried = false
	to.failingSince = time.Time{}
	to.failure = nil
	to.strikes = 0
	to.blamedAt = time.Time{}
}

// unsentVerdict returns the verdict of a record that is not tried. It is a try only while the destination
// confirms nothing and others do.
func (d *Dispatcher) unsentVerdict(to *destination, now time.Time) Verdict {
	if now.Sub(to.blamedAt) <= d.PublishTimeout && d.hasWitness(to, now) {
		return Verdict{Action: Park, Delay: to.retries.wait(now), Result: to.blamed}
	}
	stalled := max(to.waited(now), to.failedFor(now))
	return Verdict{Action: Defer, Delay: max(min(stalled, d.MaxBackoff), Patience) + to.overflow.wait(now), Behind: to.failure}
}

// minGap is the least time between the ends of the waits of two records of a backlog.
const minGap = 500 * time.Microsecond

// Saved notes how long the verdicts of n records took to save. A slow database gets a backlog back more slowly.
func (d *Dispatcher) Saved(n int, took time.Duration) {
	if 2*n > d.Batch {
		d.gap = max(2*took/time.Duration(n), minGap)
	}
}

// spread delays the records that wait after n others. A backlog is older than all other records, so claims would
// find nothing else if all of its waits ended together.
//
// A slow destination gets its records back twice as fast as its largest window would confirm them. A failing one
// gets one such window per MaxBackoff, which spares the database, but no record waits much longer than the
// failure has lasted.
func (d *Dispatcher) spread(to *destination, v Verdict, n int, now time.Time) {
	if v.Err != nil {
		to.retries.add(n, d.gap, now)
		return
	}
	perWindow := to.took / 2
	limit := MaxDeferral / 2
	if !to.failingSince.IsZero() {
		perWindow = d.MaxBackoff
		limit = min(to.failedFor(now), MaxDeferral-d.MaxBackoff)
	}
	gap := d.gap
	if to.overflow.wait(now) < limit {
		gap = max(gap, perWindow/time.Duration(d.Lanes*d.Batch))
	}
	to.overflow.add(n, gap, now)
}

// A pacer is a leaky bucket of waiting time, of at most MaxDeferral.
type pacer struct{ until time.Time }

func (p *pacer) wait(now time.Time) time.Duration { return max(p.until.Sub(now), 0) }

func (p *pacer) add(n int, gap time.Duration, now time.Time) {
	p.until = now.Add(min(p.wait(now)+time.Duration(n)*gap, MaxDeferral))
}
