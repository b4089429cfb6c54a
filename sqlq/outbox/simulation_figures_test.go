package outbox_test

import (
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/assert"
)

// This file measures a simulation.

// figures are the results of a simulation, or their limits. The earlier ones matter more.
type figures struct {
	p99        float64 // in seconds, of the records that the fault does not affect
	duplicates int
	tries      int // that counted toward MaxSends
	dead       int
	backlog    float64 // the seconds until the affected records are confirmed: from the fault's end, or its start if it has none
	updates    int     // of rows, per second until the fault's end
	calls      int     // that began outside the fault
	concurrent int     // the most of those at a time
	reordered  int     // unaffected records without a key that overtook the previous one of their transaction
}

func (f figures) String() string {
	return fmt.Sprintf("%.1f | %d | %d | %d | %.1f | %d | %d | %d | %d",
		f.p99, f.duplicates, f.tries, f.dead, f.backlog, f.updates, f.calls, f.concurrent, f.reordered)
}

// affects reports whether a record was recorded before the end of a fault that covers it.
func (f fault) affects(t *trace) bool { return f.covers(t.Message) && t.recorded < f.until }

// measure returns the figures of a simulation that has ended. An unsent record counts as sent at that time.
func (w *simulation) measure() figures {
	b := w.broker
	f := figures{
		updates: int(float64(w.updates) / w.measuredUntil().Seconds()), calls: b.healthyCalls, concurrent: b.maxHealthyCalls,
	}
	recovered := w.fault.until
	if recovered == permanently {
		recovered = w.fault.from
	}
	var latencies []time.Duration
	for _, t := range b.traces {
		f.duplicates += max(len(t.copies)-1, 0)
		f.tries += len(t.parked)
		if t.dead {
			f.dead++
			continue
		}
		sent := b.now()
		confirmed := sent
		if len(t.copies) > 0 {
			sent = slices.Min(t.copies)
			confirmed = t.confirmed
		}
		if w.fault.affects(t) {
			f.backlog = max(f.backlog, (confirmed - recovered).Seconds())
			continue
		}
		latencies = append(latencies, sent-t.recorded)
		if w.isReordered(t) {
			f.reordered++
		}
	}
	if len(latencies) > 0 {
		slices.Sort(latencies)
		f.p99 = latencies[len(latencies)*99/100].Seconds()
	}
	return f
}

// isReordered reports whether a record without a key has overtaken the previous one for the same publisher.
func (w *simulation) isReordered(t *trace) bool {
	before := t.previous
	if before == nil || t.Key != "" || w.fault.affects(before) || w.wiring == byQueue && before.To != t.To {
		return false
	}
	return len(t.copies) > 0 && t.sequence < before.sequence
}

// checkFigures checks that no figure exceeds its limit. The limits for the calls and the row updates are optional.
func (w *simulation) checkFigures(limit figures) {
	f := w.measure()
	assert.LessOrEqual(w.t, f.p99, limit.p99, "p99 of the healthy records")
	assert.LessOrEqual(w.t, f.duplicates, limit.duplicates, "duplicates")
	assert.LessOrEqual(w.t, f.tries, limit.tries, "tries")
	assert.LessOrEqual(w.t, f.dead, limit.dead, "dead letters")
	assert.LessOrEqual(w.t, f.backlog, limit.backlog, "seconds to send the backlog")
	if limit.updates > 0 {
		assert.LessOrEqual(w.t, f.updates, limit.updates, "row updates per second")
	}
	if limit.calls > 0 {
		assert.LessOrEqual(w.t, f.calls, limit.calls, "calls")
		assert.LessOrEqual(w.t, f.concurrent, simulatedLanes, "concurrent calls")
		assert.LessOrEqual(w.t, f.reordered, limit.reordered, "reordered records")
	}
}
