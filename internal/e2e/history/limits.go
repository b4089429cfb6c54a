package history

import (
	"math"
	"slices"
	"time"
)

// This file has the rules for shared limits and pauses.

// Propagation is the number of rounds after which every process must apply a change. A round takes
// at least 100 ms, and the manual promises 2 s.
const Propagation = 25

// tokenAge is how long a process may keep a token of a rate limit before it uses it.
const tokenAge = 250 * time.Millisecond

// inForce returns every limit that some process may apply between two positions.
func (h *History) inForce(from, to int) []Limit {
	var limits []Limit
	current := change{} // no limit, until the first change
	for i, next := range h.changes {
		replaced := h.afterRounds(next.returned, Propagation)
		if i == 0 && !h.occurs(0, next.returned, Up) {
			replaced = -1
		}
		if current.called <= to && replaced > from {
			limits = append(limits, current.Limit)
		}
		current = next
	}
	if current.called <= to {
		limits = append(limits, current.Limit)
	}
	return limits
}

func (h *History) pausedBetween(from, to int) bool {
	return slices.ContainsFunc(h.inForce(from, to), func(l Limit) bool { return l.Paused })
}

// loosest returns the highest value of a field among limits. It is infinite if one has no such limit.
func loosest(limits []Limit, field func(Limit) float64) float64 {
	most := 0.0
	for _, l := range limits {
		if field(l) == 0 {
			return math.Inf(1)
		}
		most = max(most, field(l))
	}
	return most
}

func checkPause(h *History, report report) {
	for _, r := range h.runs {
		if !slices.ContainsFunc(h.inForce(r.start, r.start), func(l Limit) bool { return !l.Paused }) {
			report(append(h.changesBefore(r.start), r.start), "message %d started while the queue was paused", r.id)
		}
	}
}

// checkKeyPause finds a job that starts while its key is paused.
func checkKeyPause(h *History, report report) {
	for _, r := range h.runs {
		allows := func(l Limit) bool { return !l.pausesKey(r.Key) }
		if !slices.ContainsFunc(h.inForce(r.start, r.start), allows) {
			report(append(h.changesBefore(r.start), r.start), "message %d started while its key %q was paused", r.id, r.Key)
		}
	}
}

func (l *Limit) pausesKey(key string) bool { return key != "" && l.PausedKey == key }

func (h *History) changesBefore(at int) []int {
	var positions []int
	for _, c := range h.changes {
		if c.called < at {
			positions = append(positions, c.called)
		}
	}
	return positions
}

// checkConcurrency counts the handler calls of each scope that are open when another one starts.
func checkConcurrency(h *History, report report) {
	for _, runs := range groupBy(h.runs, func(r *run) string { return r.Scope }) {
		var open []*run
		ends := map[*run]int{}
		for _, r := range runs {
			limit := loosest(h.inForce(r.start, r.start), func(l Limit) float64 { return float64(l.Concurrency) })
			// A cancelled handler may have lost its permit, and a new limit ignores running handlers.
			if math.IsInf(limit, 1) || h.event(r.returned).Err != "" || h.fenced(r) || r.start > r.end() {
				continue
			}
			ends[r] = h.openUntil(r)
			open = append(slices.DeleteFunc(open, func(o *run) bool { return ends[o] < r.start }), r)
			calls := map[deliveryKey]bool{}
			evidence := h.changesBefore(r.start)
			for _, o := range open {
				calls[deliveryKey{h.Events[o.start].Process, h.Events[o.start].Batch}] = true
				evidence = append(evidence, o.start, o.returned, o.settled)
			}
			if float64(len(calls)) > limit {
				report(evidence, "%d handlers of scope %q were running or uncommitted, with a limit of %v", len(calls), r.Scope, limit)
			}
		}
	}
}

// openUntil returns the last position at which the handler was running or its transaction was
// certainly open. The database is the witness: a handler that cannot see a write, which is committed
// later, started before that commit.
func (h *History) openUntil(r *run) int {
	end := r.end()
	if h.Effects == NoEffects || h.outcome(r) != Ack || h.verdict(r) != Ack {
		return end
	}
	for _, other := range h.runs {
		if other.start > end && other.start < r.settled && other.read != never && !slices.Contains(h.Events[other.read].Visible, r.id) {
			end = other.start
		}
	}
	return end
}

// checkRate compares the starts in every window with the tokens that the bucket can issue in it.
func checkRate(h *History, report report) {
	for _, runs := range groupBy(h.runs, func(r *run) string { return r.Scope }) {
	windows:
		for i, first := range runs {
			processes := map[*process]bool{}
			for n, last := range runs[i:] {
				limits := h.inForce(first.start, last.start)
				rate := loosest(limits, func(l Limit) float64 { return l.Rate })
				if math.IsInf(rate, 1) {
					break
				}
				burst := loosest(limits, func(l Limit) float64 { return max(float64(l.Burst), l.Rate/10, 1) })
				window := h.Events[last.start].At.Sub(h.Events[first.start].At)
				// Each worker may have taken its tokens before the window.
				processes[last.process] = true
				if allowed := burst + rate*(window+tokenAge).Seconds() + float64(h.Capacity*len(processes)); float64(n+1) > allowed {
					evidence := append(h.changesBefore(last.start), first.start, last.start)
					report(evidence, "%d messages of scope %q started within %v, with a limit of %v/s", n+1, first.Scope, window, rate)
					break windows
				}
			}
		}
	}
}
