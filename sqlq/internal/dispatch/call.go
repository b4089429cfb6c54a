package dispatch

import (
	"slices"
	"time"
)

// This file combines the waiting records into calls.

// A group identifies the records that may be in one call. Its zero value has all records.
type group struct {
	to *destination // the only one, or nil

	// An ordered group has one call at a time, which takes its records in their order. They have no keys.
	ordered bool
	batch   int  // see Batch.number; 0 for the records that their lanes have left
	suspect bool // the last call of their destinations was late, so it must not hold the records of others
}

// groupOf returns the group of a chain's first record. A record with a key shares no call with other destinations,
// because the key would then advance at the pace of the slowest.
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

// Start returns the calls that can begin now.
func (d *Dispatcher) Start(now time.Time) (calls []*Call) {
	open := make(map[group]*Call)
	closed := make(map[group]bool) // the ordered groups whose further records must wait
	lateMixed := 0
	for _, call := range d.calls {
		if now.Sub(call.began) < Patience {
			closed[call.group] = call.group.ordered
			continue
		}
		d.troubled = now
		if call.isMixed() {
			lateMixed++
		}
	}
	mayShare := d.Share && lateMixed <= d.Lanes // no window limits the calls that clearSuspicion has passed
	sickInFlight := 0
	for to := range d.all {
		if to.isSick(now) {
			sickInFlight += to.inFlight
		}
	}
	d.ready = slices.DeleteFunc(d.ready, func(c *chain) bool {
		r := c.records[0]
		if d.Separate && c.to == d.others && c.to.isSick(now) && now.Sub(d.troubled) < d.PublishTimeout {
			d.isolate(r.To, now) // any of its destinations may be the cause
			c.to = d.destinationOf(r.To)
		}
		c.to.wake(now)
		g := d.groupOf(c, mayShare, now)
		if closed[g] {
			return false
		}
		call := open[g]
		full := call != nil && (len(call.Records) == d.Batch || call.bytes+r.Size > d.Bytes || d.hasFullShare(call, c.to))
		if full {
			call = nil
		}
		if full && g.ordered || !d.admits(c.to, call, sickInFlight, now) {
			closed[g] = g.ordered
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

// admits reports whether a record for a destination may join a call, or begin one if call is nil.
func (d *Dispatcher) admits(to *destination, call *Call, sickInFlight int, now time.Time) bool {
	isOwn := func(c *Call) bool { return !c.isMixed() }
	switch {
	case d.Share && to.waited(now) >= Patience && !slices.ContainsFunc(to.calls, isOwn):
		return true // one record shows whether the destination is the cause; see clearSuspicion
	case to.inFlight >= to.window:
		return false
	case to.isSick(now) && to.inFlight > 0 && sickInFlight >= d.Lanes*d.Batch:
		return false // sick destinations share one limit, because the whole broker may be slow
	case !d.Separate:
		return call != nil || len(d.calls) < d.Lanes
	}
	return len(to.calls) < d.Lanes || call != nil && call.shareOf(to) != nil
}

// hasFullShare reports whether a call has enough records of a destination. If calls are slow enough to limit the
// window, it is divided among all calls that may run. A publisher that sends a call's records one by one would
// otherwise lose its concurrency.
func (d *Dispatcher) hasFullShare(call *Call, to *destination) bool {
	if call.group.ordered || to.took*time.Duration(d.Lanes) <= d.PublishTimeout/4 {
		return false
	}
	s := call.shareOf(to)
	return s != nil && s.records*d.Lanes >= to.window
}

// timeoutOf returns the time limit of a destination's next call. Nearly every call of a partly silent destination
// lasts until its limit, so shorter ones send more. One call keeps the whole PublishTimeout, which shows whether
// the silent part is merely slow.
func (d *Dispatcher) timeoutOf(to *destination, now time.Time) time.Duration {
	isWhole := func(c *Call) bool { return c.Timeout == d.PublishTimeout }
	if !to.isPartlySilent(now) || !slices.ContainsFunc(to.calls, isWhole) {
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
