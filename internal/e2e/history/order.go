package history

import (
	"fmt"
	"slices"
)

// This file has the rules for ordering keys, partitions and unique keys.

// checkOrder finds a message that starts after a later one with the same key, although it still had
// its position.
func checkOrder(h *History, report report) {
	if h.Order == Unordered {
		return
	}
	for _, runs := range groupBy(h.runs, func(r *run) string { return r.Key }) {
		reported := map[int]bool{}
		for i, r := range runs {
			if !h.positioned(r.message) || h.fenced(r) || reported[r.id] {
				continue
			}
			for _, before := range runs[:i] {
				if before.id > r.id && h.positioned(before.message) && h.keepsPosition(r.message, r.start) {
					evidence := append(h.story(r.message, r.start), before.published, before.start)
					report(evidence, "message %d started before message %d of key %q was done", before.id, r.id, r.Key)
					reported[r.id] = true
					break
				}
			}
		}
	}
}

// checkPartitionOrder finds a record that starts before an earlier one of its partition is done. A
// fault can repeat the records that had ended, but no others.
func checkPartitionOrder(h *History, report report) {
	place := func(r *run) *Place { return h.Events[r.start].Place }
	runs := slices.DeleteFunc(slices.Clone(h.runs), func(r *run) bool { return place(r) == nil || h.fenced(r) })
	for _, r := range runs {
		for _, later := range runs {
			if place(later).Partition != place(r).Partition || place(later).Offset <= place(r).Offset || later.start > max(r.start, r.end()) {
				continue
			}
			if !h.disturbed(r.published, r.end()) || !h.mayHaveEnded(r.message, later.start) {
				report(append(h.story(r.message, r.end()), later.start), "message %d started before message %d of its partition was done", later.id, r.id)
				break
			}
		}
	}
}

// mayHaveEnded reports whether m can have been acked, dropped or dead-lettered before a position.
func (h *History) mayHaveEnded(m *message, at int) bool {
	return slices.ContainsFunc(m.events, func(i int) bool {
		e := &h.Events[i]
		return i < at && (e.Kind == Refuse || e.Kind == Return && (e.Outcome.final() || e.Attempt >= h.attemptLimit(m)))
	})
}

// positioned reports whether the publishing order determines the position of m.
func (h *History) positioned(m *message) bool {
	return m.result == Accepted && !m.Relayed && h.event(m.published).Delay == 0
}

// keepsPosition reports whether nothing before a position allows later messages to overtake m.
func (h *History) keepsPosition(m *message, at int) bool {
	if (h.Order < FIFO || h.Broker) && h.disturbed(m.published, at) {
		return false
	}
	if h.HandoverCosts && h.Events[at].Attempt > 1 {
		return false
	}
	if h.Order == ArrivalOrder && (h.occurs(m.published, at, Up, Stop, Remove) || h.pausedBetween(m.published, at)) {
		return false
	}
	return !slices.ContainsFunc(m.events, func(i int) bool {
		switch e := &h.Events[i]; {
		case i > at:
			return false
		case e.Kind == Redrive:
			return true
		case h.Order < FIFO:
			return e.Kind == Return || e.Kind == Refuse || e.Kind == Settled && (e.Err != "" || e.Outcome == Retry)
		default:
			return false
		}
	})
}

// checkExclusion finds two handlers that run concurrently although they share an ordering key, a
// lane or a unique key.
func checkExclusion(h *History, report report) {
	exclude := func(key func(*run) string) {
		for _, runs := range groupBy(h.runs, key) {
			var last *run
			for _, r := range runs {
				if h.fenced(r) {
					continue
				}
				if last != nil && r.start < min(last.end(), r.end()) {
					evidence := []int{last.published, h.first(last.message, Cancelled), last.start, last.returned, r.published, r.start}
					report(evidence, "messages %d and %d ran concurrently with the %s", last.id, r.id, key(r))
				}
				if last == nil || r.end() > last.end() {
					last = r
				}
			}
		}
	}
	exclude(func(r *run) string {
		switch {
		case r.Key == "":
		case h.Order >= FIFO && !h.Broker, h.Order >= HandoverOrder && !h.disturbed(r.published, r.end()) && !h.mayDuplicate(r.message, r.start):
			return fmt.Sprintf("key %q", r.Key)
		case h.Lane:
			return fmt.Sprintf("lane %q of process %d", r.Key, h.Events[r.start].Process)
		}
		return ""
	})
	exclude(func(r *run) string {
		// A redrive does not restore the key.
		if h.Unique != UniqueUntilDone || r.UniqueKey == "" || h.first(r.message, Redrive) < r.start {
			return ""
		}
		return fmt.Sprintf("unique key %q", r.UniqueKey)
	})
}

// checkDuplicates finds a message that was skipped although its key was free, and one that was
// stored although its key was taken.
func checkDuplicates(h *History, report report) {
	for _, group := range groupBy(h.messages, func(m *message) string { return m.UniqueKey }) {
		for i, m := range group {
			holder := slices.IndexFunc(group[:i], func(earlier *message) bool { return h.mayHoldKey(earlier, m) })
			switch {
			case m.result == Duplicate && holder < 0:
				report(m.events, "message %d was skipped, but no job had the key %q", m.id, m.UniqueKey)
			case m.result == Accepted && h.Unique == UniqueForPeriod && holder >= 0 && group[holder].result == Accepted:
				report(slices.Concat(m.events[:2], group[holder].events[:2]), "message %d was stored, but the key %q was taken", m.id, m.UniqueKey)
			}
		}
	}
}

// mayHoldKey reports whether earlier can be the job that made m a duplicate.
func (h *History) mayHoldKey(earlier, m *message) bool {
	switch {
	case earlier.result == Duplicate, earlier.result == Aborted:
		return false
	case h.Unique == UniqueForPeriod:
		return true
	case h.Unique == UniqueWhileWaiting:
		// The job must run after the publish, unless it ends without a handler.
		return slices.ContainsFunc(earlier.events, func(at int) bool {
			kind := h.Events[at].Kind
			return at > m.published && (kind == Start || kind == Cancel || kind == Dead)
		})
	}
	// The key is held until the last handler is settled, even if the job was cancelled.
	return h.ended(earlier) > m.published || slices.ContainsFunc(earlier.runs, func(r *run) bool { return r.settled > m.published }) ||
		h.afterRounds(h.first(earlier, Cancelled), aftermath) > m.published && h.first(earlier, Cancelled) != never
}

// checkDebounce finds a debounced job that starts after its successor. The rule that every message
// ends ensures that the last one runs.
func checkDebounce(h *History, report report) {
	if h.Unique != Debounce {
		return
	}
	for _, runs := range groupBy(h.runs, func(r *run) string { return r.UniqueKey }) {
		newest := runs[0]
		for _, r := range runs {
			switch {
			case r.id > newest.id:
				newest = r
			case r.id < newest.id && !h.fenced(r) && h.first(r.message, Redrive) > r.start:
				evidence := append(h.story(r.message, r.start), newest.published, newest.start)
				report(evidence, "message %d started after its successor %d", r.id, newest.id)
			}
		}
	}
}
