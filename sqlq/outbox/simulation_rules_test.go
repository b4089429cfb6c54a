package outbox_test

import (
	"slices"
	"time"

	"github.com/stretchr/testify/assert"
)

// This file has the rules of the simulation.

func (w *simulation) check() {
	w.checkEndings()
	w.checkKeyOrder()
	w.checkDuplicates()
	w.checkLatency()
	w.checkBounds()
	w.checkTries()
	w.checkRecovery()
	w.checkUpdates()
	w.checkCallOrder()
}

// checkEndings checks that no record is lost, and that only those at fault are dead-lettered.
func (w *simulation) checkEndings() {
	f := w.fault
	fails := f.until > w.length+time.Hour && f.condition != slow && f.condition != throttled
	var wrong []string
	for _, t := range w.broker.traces {
		var ok bool
		switch {
		case t.Type != "":
			ok = t.dead && len(t.copies) == 0
		case fails && f.covers(t.Message):
			ok = t.dead && t.sends == w.maxSends
		default:
			ok = !t.dead && len(t.copies) > 0
		}
		if !ok {
			wrong = append(wrong, t.ID)
		}
	}
	assert.False(w.t, w.stuck, "the outbox did not become empty")
	assert.Empty(w.t, wrong, "records with a wrong ending")
}

// checkKeyOrder checks the first copies. Only a record for another destination may overtake a denied one.
func (w *simulation) checkKeyOrder() {
	earlier := make(map[string][]*trace)
	for _, t := range w.broker.traces {
		if t.Key == "" || len(t.copies) == 0 {
			continue
		}
		for _, before := range earlier[t.Key] {
			inOrder := before.sequence < t.sequence && slices.Min(before.copies) <= slices.Min(t.copies)
			denied := slices.ContainsFunc(earlier[t.Key], func(e *trace) bool { return e.denied && e.To == before.To }) || len(before.parked) > 0 && w.denies()
			if !inOrder && (before.To == t.To || !denied) {
				w.t.Errorf("record %s overtook record %s of key %q", t.ID, before.ID, t.Key)
				return
			}
		}
		earlier[t.Key] = append(earlier[t.Key], t)
	}
}

func (w *simulation) denies() bool {
	return w.fault.condition == absent || w.fault.condition == forbidden
}

// checkDuplicates allows duplicates only after a crash, and where confirms take too long. A silent destination
// may get those of the first calls, and then one for each probe.
func (w *simulation) checkDuplicates() {
	f := w.fault
	duplicates := 0
	for _, t := range w.broker.traces {
		overloaded := f.condition == throttled && f.latency > leastRate || f.condition == silent && f.someKeys
		if !overloaded || !f.covers(t.Message) {
			duplicates += max(len(t.copies)-1-t.excused, 0)
		}
	}
	allowed := 0
	if f.condition == silent && !f.someKeys {
		probes := int((f.until - f.from) / simulatedTimeout)
		window := max(simulatedBatch, 2*w.reports, 2*w.emails) // twice what was in flight before
		allowed = w.starts() * (window + probes)
		if f.whole {
			allowed *= w.destinations()
		}
	}
	for _, t := range w.broker.traces {
		if t.Type == oversized { // the relay may resend a confirmed record, to see whether the broker rejects all
			allowed++
		}
	}
	if !w.crash {
		assert.LessOrEqual(w.t, duplicates, allowed, "duplicates")
	}
}

// destinations returns the number of destinations.
func (w *simulation) destinations() int { return 1 + max(w.routingKeys, 1) }

// starts returns the number of relays that have run.
func (w *simulation) starts() int {
	if w.restart > 0 {
		return w.relays + 1
	}
	return w.relays
}

// checkLatency checks the emails that share no key with a report, once the backlog is parked.
func (w *simulation) checkLatency() {
	const toPark = 2 * time.Second
	if w.wiring == custom || w.fault.whole {
		return
	}
	parked := w.fault.from + toPark
	if w.wiring == ofBroker { // a relay that knows no other destination waits for the sick one at first
		parked += 3 * simulatedBackoff
	}
	var held time.Duration // the latest end of a wait that the first emails meet
	if w.wiring == ofBroker && w.fault.someKeys && w.fault.condition == silent {
		held = w.quiet + 3*simulatedBackoff // a confirm of a healthy partition lets that wait begin again
	}
	blocked := make(map[string]bool)
	var latencies []time.Duration
	for _, t := range w.broker.traces {
		if t.To == "reports" || t.Type != "" {
			blocked[t.Key] = t.Key != ""
			continue
		}
		restarting := w.restart > 0 && t.recorded >= w.restart-time.Second && t.recorded <= w.restart+simulatedLease+toPark
		if !blocked[t.Key] && t.recorded >= parked && !restarting && len(t.copies) > 0 {
			latencies = append(latencies, t.copies[0]-max(t.recorded, held))
		}
	}
	if len(latencies) > 0 {
		slices.Sort(latencies)
		assert.LessOrEqual(w.t, latencies[len(latencies)*99/100], 2*time.Second, "p99 of the emails")
	}
}

// checkBounds checks the concurrent calls, and the records in memory: four batches in the lanes, and as many
// for each destination.
func (w *simulation) checkBounds() {
	calls := simulatedLanes
	if w.wiring == ofBroker { // all destinations share the publisher
		calls *= w.destinations()
	}
	assert.LessOrEqual(w.t, w.broker.maxCalls, calls, "concurrent calls")
	assert.LessOrEqual(w.t, w.maxHeld, w.starts()*3*simulatedLanes*simulatedBatch, "records in memory")
}

// checkTries checks that only a record of a failing destination spends tries, and that it waits one lease longer
// after each. No try counts while the whole broker is silent or unreachable.
func (w *simulation) checkTries() {
	f := w.fault
	harmless := f.condition == slow || f.condition == throttled && f.latency <= leastRate
	outage := f.whole && (f.condition == silent || f.condition == unreachable)
	for _, t := range w.broker.traces {
		if len(t.parked) > 0 && (!f.covers(t.Message) || harmless || outage) {
			w.t.Errorf("record %s was blamed at %v", t.ID, t.parked)
			return
		}
		for n := 1; n < len(t.parked) && !w.crash; n++ {
			wait := t.parked[n] - t.parked[n-1]
			least := time.Duration(n) * simulatedLease
			prompt := f.latency == 0 && f.condition != silent && !f.whole && w.keying == "" && w.relays == 1
			if wait < least-time.Second || prompt && wait > least+2*time.Second {
				w.t.Errorf("record %s waited %v after try %d", t.ID, wait, n)
				return
			}
		}
	}
}

// hasIndependentRecords reports whether no record waits for another one of its key, or for a crashed relay.
func (w *simulation) hasIndependentRecords() bool {
	return (w.keying == noKeys || w.keying == uniqueKeys) && !w.crash
}

// checkRecovery checks the records that spent no try. After a fault, they wait for the running calls, and then for
// about as long as the fault lasted. A burst after one slow call does not wait.
func (w *simulation) checkRecovery() {
	f := w.fault
	if !w.hasIndependentRecords() || f.until == permanently {
		return
	}
	for _, t := range w.broker.traces {
		due := max(t.recorded, f.until) + simulatedTimeout + f.until - f.from + 2*simulatedBackoff
		if w.burst > 0 && t.recorded == w.burstAt() {
			due = t.recorded + 2*time.Second
		}
		if len(t.parked) == 0 && len(t.copies) > 0 && slices.Min(t.copies) > due {
			w.t.Errorf("record %s was sent at %v, and was due by %v", t.ID, slices.Min(t.copies), due)
			return
		}
	}
}

// checkUpdates checks that a large backlog is not claimed and deferred again and again during a fault.
func (w *simulation) checkUpdates() {
	const perRecord = 20 // a claim and a deferral are one update each
	if w.backlog >= 100 && w.hasIndependentRecords() && w.fault.until != permanently {
		assert.LessOrEqual(w.t, w.updates, w.starts()*perRecord*len(w.broker.traces), "row updates")
	}
}

// checkCallOrder checks that one relay keeps the order of a small transaction while nothing fails.
func (w *simulation) checkCallOrder() {
	if w.starts() > 1 || w.badRecords || w.emails+w.reports > simulatedBatch {
		return
	}
	for _, t := range w.broker.traces {
		calm := t.recorded < w.fault.from || w.fault.condition == healthy && t.recorded > w.fault.from
		if calm && w.isReordered(t) {
			w.t.Errorf("record %s overtook record %s of its transaction", t.ID, t.previous.ID)
			return
		}
	}
}
