package control

import (
	"cmp"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
)

// This file separates the conditions of a queue that are urgent from those that can wait.

const (
	manyDeadLetters = 10        // within trendWindow
	forgottenPause  = time.Hour // the age of the backlog
)

// severityOf returns the severity of a condition that Fleet has found, or "" for the default of its kind.
func (e *evidence) severityOf(kind settle.SymptomKind, now time.Time) settle.Severity {
	switch kind {
	case symptom.Failing, symptom.Unhandled: // once it has lasted, a worker reports it as urgent
		return settle.SeverityWarning
	case symptom.NoWorkers:
		return urgentIf(!e.paused() && e.abandoned(now))
	case symptom.Stalled:
		return urgentIf(!e.paused() && !e.mayWaitForKeyPause())
	case symptom.Growing: // otherwise the item of the cause decides
		return urgentIf(len(e.live) > 0 && !e.paused() && !e.mayWaitForKeyPause())
	case symptom.DeadLetters:
		dead := min(e.Recent.DeadLettered, int64(e.counted)) // counted falls after a redrive
		return urgentIf(dead >= manyDeadLetters && dead > e.Recent.Completed+e.Recent.Dropped)
	case symptom.Paused:
		return urgentIf(e.paused() && e.shared.PausedUntil.IsZero() && e.Age != nil && *e.Age >= forgottenPause)
	}
	return ""
}

func urgentIf(urgent bool) settle.Severity {
	if urgent {
		return settle.SeverityUrgent
	}
	return settle.SeverityWarning
}

// patience returns the queue's Attention.After.
func (e *evidence) patience() time.Duration { return cmp.Or(e.after, symptom.DefaultAfter) }

// paused reports whether the queue is paused in every process.
func (e *evidence) paused() bool {
	return e.shared.Paused || len(e.live) > 0 && !slices.ContainsFunc(e.live, func(q WorkerQueue) bool { return !q.Paused })
}

// mayWaitForKeyPause reports whether a paused key may explain the backlog. A worker reports a paused key as a
// limit once it has received one of its messages. Without reports, it suffices that a worker has ever obeyed pauses.
func (e *evidence) mayWaitForKeyPause() bool {
	isHeld := slices.ContainsFunc(e.live, func(q WorkerQueue) bool { return q.Limited })
	return len(e.shared.KeyPauses) > 0 && (isHeld || len(e.live) == 0 && e.shared.Known)
}

// abandoned reports whether a queue without workers has waited longer than a restart or an autoscaler
// needs. It assumes so if nothing shows when the backlog began.
func (e *evidence) abandoned(now time.Time) bool {
	patience := e.patience()
	if e.shared.Known && !e.lost { // it was scaled to zero
		patience *= 2
	}
	switch {
	case now.Sub(e.lastSeen) < patience:
		return false
	case now.Sub(e.Sampled) >= lostAfter: // the backlog is unknown
		return e.lost
	case e.Age != nil:
		return *e.Age >= patience
	}
	return !slices.ContainsFunc(e.samples, func(s sample) bool { return *s.Backlog == 0 && now.Sub(s.At) < patience })
}
