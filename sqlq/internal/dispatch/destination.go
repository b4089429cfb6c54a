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
	perRecord    time.Duration // the time per confirm, in that call

	strikes  int       // the calls since failingSince that had a witness
	blamed   Result    // the last failure that counted as a try because of a witness
	blamedAt time.Time // when; zero after a confirm

	retries, overflow pacer // for its records that failed, and for those without capacity
}

// A load is an amount of records in memory.
type load struct {
	records int
	bytes   int64
}

func (l load) within(limit load) bool { return l.records < limit.records && l.bytes < limit.bytes }

// sickFor returns how long the destination's calls have been late or failing, and whether they are.
func (to *destination) sickFor(now time.Time) (time.Duration, bool) {
	if !to.sickSince.IsZero() {
		return now.Sub(to.sickSince), true
	}
	waited := to.waited(now)
	return waited, waited >= patience
}

func (to *destination) isSick(now time.Time) bool {
	_, sick := to.sickFor(now)
	return sick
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
	if len(d.destinations) < firstDestinations && !d.OnlyIfSick {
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
		d.destinations[name] = &destination{window: d.Batch}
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

// observe updates a destination with the results of its share of a call.
func (d *Dispatcher) observe(call *Call, s share, results []Result, now time.Time) {
	to := s.to
	confirmed := 0
	failed := false
	rejected := false
	unanswered := false
	overtaken := to.overtaken.After(call.began) // so an unanswered record does not wait in a queue
	for i, c := range call.chains {
		switch k := results[i].Kind; {
		case c.to != to:
		case k == Accepted:
			confirmed++
			overtaken = overtaken || unanswered
		case k == Rejected:
			rejected = true
		case k > Rejected && (k != Unconfirmed || c.records[0].repeated):
			failed = true
			unanswered = unanswered || k.Unanswered()
		}
	}
	took := now.Sub(call.began)
	inFlight := max(s.inFlight, to.inFlight)
	switch {
	case unanswered && !overtaken:
		to.window = max(confirmed/2, 1)
	case confirmed > 0 && unanswered:
		to.window = min(max(to.window, 2*inFlight), d.Lanes*d.Batch)
	case !unanswered:
		to.window = d.grow(to.window, inFlight, took)
	}
	to.answered = now
	to.inFlight -= s.records
	to.calls = slices.DeleteFunc(to.calls, func(other *Call) bool { return other == call })

	switch {
	case !failed && took < patience:
		to.sickSince = time.Time{}
	case to.sickSince.IsZero():
		to.sickSince = call.began
	}
	switch {
	case confirmed > 0:
		to.confirm(call, now)
		to.took = took
		to.perRecord = took / time.Duration(inFlight)
	case !failed && !rejected, !to.failingSince.IsZero(), to.confirmed.After(call.began):
	case unanswered: // a confirm during the call may precede an outage
		to.failingSince = now
	default:
		to.failingSince = call.began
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

// hasFullShare reports whether a call has enough records of a destination. If calls are slow enough to limit the
// window, it is divided among all calls that may run. A publisher that sends a call's records one by one would
// otherwise lose its concurrency.
func (d *Dispatcher) hasFullShare(call *Call, to *destination) bool {
	if to.took*time.Duration(d.Lanes) <= d.PublishTimeout/4 {
		return false
	}
	s := call.shareOf(to)
	return s != nil && s.records*d.Lanes >= to.window
}

func (to *destination) confirm(call *Call, now time.Time) {
	to.confirmed = now
	if call.began.After(to.overtaken) {
		to.overtaken = call.began
	}
	to.failingSince = time.Time{}
	to.strikes = 0
	to.blamedAt = time.Time{}
}

// unsentVerdict returns the verdict of a record that is not tried. It is a try only while the destination
// confirms nothing and others do.
func (d *Dispatcher) unsentVerdict(to *destination, now time.Time) Verdict {
	if now.Sub(to.blamedAt) <= d.PublishTimeout && d.hasWitness(to, now) {
		return Verdict{Action: Park, Delay: to.retries.wait(now), Result: to.blamed}
	}
	return Verdict{Action: Defer, Delay: max(min(to.waited(now), d.MaxBackoff), patience) + to.overflow.wait(now)}
}

// minGap is the least time between the ends of the waits of two records of a backlog.
const minGap = 500 * time.Microsecond

// Saved notes how long the verdicts of n records took to save. A slow database gets a backlog back more slowly.
func (d *Dispatcher) Saved(n int, took time.Duration) {
	if 2*n > d.Batch {
		d.gap = max(2*took/time.Duration(n), minGap)
	}
}

// spread delays the records that are parked after n others. A backlog is older than all other records, so
// claims would find nothing else if all of its waits ended together. A slow destination gets its records back
// twice as fast as it confirms them.
func (d *Dispatcher) spread(to *destination, v Verdict, n int, now time.Time) {
	if v.Err != nil {
		to.retries.add(n, d.gap, now)
	} else if to.failingSince.IsZero() && to.overflow.wait(now) < MaxDeferral/2 {
		to.overflow.add(n, max(to.perRecord/2, d.gap), now)
	} else {
		to.overflow.add(n, d.gap, now)
	}
}

// A pacer is a leaky bucket of waiting time, of at most MaxDeferral.
type pacer struct{ until time.Time }

func (p *pacer) wait(now time.Time) time.Duration { return max(p.until.Sub(now), 0) }

func (p *pacer) add(n int, gap time.Duration, now time.Time) {
	p.until = now.Add(min(p.wait(now)+time.Duration(n)*gap, MaxDeferral))
}
