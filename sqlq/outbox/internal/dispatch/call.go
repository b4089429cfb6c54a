package dispatch

import (
	"slices"
	"time"
)

// This file combines the waiting records into calls of the publisher. A chain is the records of one key, of
// which only the first may be sent. A call is late once it has run for [Patience]. The package comment
// defines a destination's window, and when it is sick.
//
// The rules:
//
//  1. Records share a call only if they are in the same group; see groupOf.
//  2. A call has at most Batch records and Bytes bytes. A larger record has a call to itself.
//  3. A destination has at most its window of records and Lanes calls in flight. One further record may
//     test a destination whose calls are all mixed, and one of them late; see admits.
//  4. An ordered group has one call at a time, unless that call is late.
//
// For example, with Separate and Share, a batch has a1 and a2 for the queue A, b1 for B, and k1 with a key for A.
// One call takes a1, a2 and b1 in that order, and another takes k1. If B stops confirming, its later records
// get their own calls, and those for A no longer wait for them.

// A group identifies the records that may be in one call. Without Separate, all records are in the zero group.
type group struct {
	to *destination // the destination of all its records, or nil if they may differ

	// ordered is set for records without keys that share a call across destinations. They are sent in the order
	// in which they were claimed.
	ordered bool
	batch   int  // the Batch.number of an ordered group; 0 for records whose lane has moved on to another batch
	suspect bool // its destinations were late recently, so its call must not delay healthy ones
}

// groupOf returns the group of a chain's first record. With mayShare, a record without a key is in the ordered
// group of its batch. It is in its destination's own group if:
//
//   - it has a key, which would otherwise advance at the pace of the slowest destination in the call;
//   - its destination is suspected of causing failures, or confirms only some of its records;
//   - its destination is sick, and shows no sign of recovery.
func (d *Dispatcher) groupOf(c *chain, mayShare bool, now time.Time) group {
	to := c.to
	if !d.Separate {
		return group{}
	}
	sick := to.isSick(now)
	mayHaveRecovered := to.waited(now) < Patience && to.isMoving(now)
	if !mayShare || c.records[0].Key != "" || to.untried || to.isPartlySilent(now) || sick && !mayHaveRecovered {
		return group{to: to}
	}
	g := group{ordered: true, suspect: sick}
	if c.batch != nil {
		g.batch = c.batch.number
	}
	return g
}

// Start returns the calls that can begin now. It offers the first record of each waiting chain to a call,
// oldest chain first. A record that no call can take keeps waiting.
func (d *Dispatcher) Start(now time.Time) (calls []*Call) {
	open := make(map[group]*Call)   // the new calls that can still take records
	blocked := make(map[group]bool) // the ordered groups whose further records must wait
	lateMixed := 0                  // late calls with several destinations
	for _, call := range d.calls {
		if now.Sub(call.began) < Patience {
			blocked[call.group] = call.group.ordered
			continue
		}
		d.troubled = now
		if call.isMixed() {
			lateMixed++
		}
	}
	// clearSuspicion takes a late mixed call out of the windows of its healthy destinations, so only this bounds
	// the number of such calls.
	mayShare := d.Share && lateMixed <= d.Lanes
	sickInFlight := 0
	for to := range d.all {
		if to.isSick(now) {
			sickInFlight += to.inFlight
		}
	}
	d.ready = slices.DeleteFunc(d.ready, func(c *chain) bool {
		r := c.records[0]
		if d.Separate && c.to == d.others && c.to.isSick(now) && now.Sub(d.troubled) < d.PublishTimeout {
			d.isolate(r.To, now) // the shared entry is sick, and any of its destinations may be the cause
			c.to = d.destinationOf(r.To)
		}
		c.to.wake(now)
		g := d.groupOf(c, mayShare, now)
		if blocked[g] {
			return false
		}
		call := open[g]
		full := call != nil && (len(call.Records) == d.Batch || call.bytes+r.Size > d.Bytes || d.hasFullShare(call, c.to))
		if full {
			call = nil
		}
		if full && g.ordered || !d.admits(c.to, call, sickInFlight, now) {
			blocked[g] = g.ordered
			return false
		}
		if call == nil {
			call = &Call{Timeout: d.timeoutOf(c.to, now), group: g, began: now, confirms: d.evidence.confirms}
			open[g] = call
			calls = append(calls, call)
			d.calls = append(d.calls, call)
		}
		d.join(call, c)
		if c.to.isSick(now) {
			sickInFlight++
		}
		return true
	})
	return calls
}

// admits applies rule 3. It reports whether a record for a destination may join a call, or begin one if call is
// nil. sickInFlight is the number of records in flight to all sick destinations.
func (d *Dispatcher) admits(to *destination, call *Call, sickInFlight int, now time.Time) bool {
	isUnmixed := func(c *Call) bool { return !c.isMixed() }
	switch {
	case d.Share && to.waited(now) >= Patience && !slices.ContainsFunc(to.calls, isUnmixed):
		return true // only mixed calls are late, so one record alone shows whether this destination is the cause
	case to.inFlight >= to.window:
		return false
	case to.isSick(now) && to.inFlight > 0 && sickInFlight >= d.Lanes*d.Batch:
		return false // sick destinations share one limit, because the whole broker may be slow
	case !d.Separate:
		return call != nil || len(d.calls) < d.Lanes
	}
	return len(to.calls) < d.Lanes || call != nil && call.shareOf(to) != nil
}

// hasFullShare reports whether a call must take no more records of a slow destination. The window is then divided
// among Lanes calls: with a window of 40 and 4 lanes, each call takes 10 records. A publisher that sends a call's
// records one by one would otherwise lose its concurrency.
func (d *Dispatcher) hasFullShare(call *Call, to *destination) bool {
	if call.group.ordered || to.took*time.Duration(d.Lanes) <= d.PublishTimeout/4 {
		return false
	}
	s := call.shareOf(to)
	return s != nil && s.records*d.Lanes >= to.window
}

// timeoutOf returns the time limit of a destination's next call, which is usually PublishTimeout.
//
// If a destination confirms only some records, as when one partition has no leader, nearly every call lasts until
// its limit. Its calls then get a quarter of the limit, so that the working partitions receive more. One call at
// a time keeps the whole limit, which shows whether the silent part is merely slow.
func (d *Dispatcher) timeoutOf(to *destination, now time.Time) time.Duration {
	hasWholeTimeout := func(c *Call) bool { return c.Timeout == d.PublishTimeout }
	if !to.isPartlySilent(now) || !slices.ContainsFunc(to.calls, hasWholeTimeout) {
		return d.PublishTimeout
	}
	return min(max(d.PublishTimeout/4, 4*to.latency, Patience), d.PublishTimeout)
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
