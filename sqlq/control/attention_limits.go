package control

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
)

// This file reports limits that are too low, and limits and pauses that workers do not obey.

const maxNamedLimits = 3

// hasPause reports whether the queue or one of its keys is paused.
func (q Queue) hasPause() bool { return q.Paused || len(q.KeyPauses) > 0 }

// isLimited reports whether a limit delays messages. Workers report a paused key as a limit, so only Usage can
// tell while there is one.
func (e *evidence) isLimited() bool {
	return slices.ContainsFunc(e.live, func(q WorkerQueue) bool { return q.Limited }) &&
		(len(e.shared.KeyPauses) == 0 || slices.ContainsFunc(e.shared.Usage, func(u Usage) bool { return u.AtLimit }))
}

// limitedAttention describes a backlog that keeps growing while a limit delays messages.
func (e *evidence) limitedAttention() Attention {
	a := Attention{Kind: symptom.Limited, Queue: e.Name, Severity: settle.SeverityInfo}
	reached := e.shared.reachedLimits()
	a.Text = fmt.Sprintf("Messages arrive faster than a limit admits them (%s). The backlog has reached %s and is %v.",
		cmp.Or(nameFirst(reached), "Options.Rate"), backlogText(*e.Backlog), e.Trend)
	// A limit for each key or tenant exists to hold back the busiest, and Options.Rate is part of the program.
	suspect := slices.ContainsFunc(reached, func(l Limit) bool { return l.By == ByQueue || l.By == ByType || l.Key != "" })
	if suspect && keepsGrowing(e.samples, 3*e.patience()) && e.waitedFor(3*e.patience()) {
		a.Severity = settle.SeverityUrgent
	}
	return a
}

// waitedFor reports whether the queue already had a backlog that long ago, or when the history begins.
func (e *evidence) waitedFor(d time.Duration) bool {
	earlier, found := sampleBefore(e.samples, min(d, longestWindow))
	return found && *earlier.Backlog > 0
}

// reachedLimits returns the limits that delay messages now, or all limits if Usage shows none.
func (q Queue) reachedLimits() (reached []Limit) {
	r := newRules(q.Limits)
	for _, u := range q.Usage {
		l := r.of(scopeKey{u.By, u.Key})
		if u.AtLimit && !slices.Contains(reached, l) {
			reached = append(reached, l)
		}
	}
	if reached == nil {
		return q.Limits
	}
	return reached
}

// nameFirst describes the first few limits or pauses.
func nameFirst[T fmt.Stringer](all []T) string {
	var names []string
	for _, l := range all[:min(len(all), maxNamedLimits)] {
		names = append(names, l.String())
	}
	if len(all) > maxNamedLimits {
		names = append(names, fmt.Sprintf("and %d more", len(all)-maxNamedLimits))
	}
	return strings.Join(names, "; ")
}

// uncontrolled returns an item if q has a limit or a pause that no worker applies. e is nil if nothing
// else is known about the queue.
func uncontrolled(q Queue, e *evidence) []Attention {
	if len(q.Limits) == 0 && !q.hasPause() || len(q.Usage) > 0 {
		return nil
	}
	setting := "pause"
	if len(q.Limits) > 0 {
		setting = "limit (" + nameFirst(q.Limits) + ")"
	}
	a := Attention{Kind: symptom.Uncontrolled, Queue: q.Name}
	a.Text = fmt.Sprintf("The shared %s has no effect, because no worker with Runtime.Control consumes this queue. In every worker, use app.New with a database, or set Runtime.Control.", setting)
	switch {
	case !q.Known && (e == nil || !e.running):
		a.Severity = settle.SeverityInfo
		a.Text += " If the queue is not new, check its name."
	case !q.Known:
		a.Severity = settle.SeverityUrgent
	case e == nil, len(e.live) > 0, e.lost:
		return nil
	case e.stopped && e.running: // a deploy has replaced the workers that reported
		a.Severity = settle.SeverityWarning
	case e.exceedsConcurrency(): // or the permits of a worker with DisableReports do not show yet
		a.Severity = settle.SeverityInfo
	default:
		return nil
	}
	return []Attention{a}
}

func (e *evidence) exceedsConcurrency() bool {
	return slices.ContainsFunc(e.shared.Limits, func(l Limit) bool {
		return l.By == ByQueue && l.Concurrency > 0 && e.inFlight > l.Concurrency
	})
}
