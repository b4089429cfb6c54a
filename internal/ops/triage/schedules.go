package triage

import (
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq/control"
)

// This file distinguishes a schedule that has stopped from one that was retired.

// addOverdue lists an entry, unless f has an item for its name that is as urgent.
func addOverdue(f *control.Fleet, e symptom.LateEntry) {
	a := control.Attention{Kind: symptom.Overdue, Name: e.Name, Since: e.Due, Severity: settle.SeverityUrgent}
	cause := "no scheduler runs it, or publishing fails"
	if isRetired(e, f.Workers) {
		a.Severity = settle.SeverityWarning
		cause = "a scheduler runs, but does not publish it"
	}
	a.Text = fmt.Sprintf("The schedule %s is overdue: %s.", e.Name, cause)
	if !e.Defined {
		a.Text += " If it was removed or renamed, forget it in the list of schedules."
	}
	i := slices.IndexFunc(f.Attention, func(b control.Attention) bool { return b.Kind == a.Kind && strings.EqualFold(b.Name, a.Name) })
	switch {
	case i < 0:
		f.Attention = append(f.Attention, a)
	case f.Attention[i].Severity != settle.SeverityUrgent:
		f.Attention[i] = a
	}
}

// isRetired reports whether a healthy scheduler uses the entry's table and evidently lacks the entry.
// Workers do not report schedulers without entries, so those are no evidence.
func isRetired(e symptom.LateEntry, workers []control.Worker) bool {
	if e.Defined {
		return false
	}
	var newest control.Worker
	for _, w := range workers {
		if w.State == control.WorkerStopped || !slices.Contains(w.Services, e.Scheduler) {
			continue
		}
		if w.State == control.WorkerLive && slices.ContainsFunc(w.Attention, func(a control.Attention) bool { return a.Name == e.Scheduler }) {
			return false
		}
		if w.Started.After(newest.Started) {
			newest = w
		}
	}
	if newest.ID == "" {
		return e.Skipped
	}
	return newest.State == control.WorkerLive // a lost process without a successor may have had the entry
}
