package control

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
)

// This file finds the jobs that one shutdown after another cancels.

const (
	minRestarts   = 3
	maxListedJobs = 50 // per list of a report
	// restartGap is how long after a shutdown a job counts as unfinished although no worker reports running it.
	restartGap = 2 * time.Minute
)

// jobRef identifies a message across processes.
type jobRef struct {
	Queue string `json:"queue"`
	Type  string `json:"type,omitempty"`
	ID    string `json:"id"`
}

// interruption is a handler call that a drain has cancelled.
type interruption struct {
	jobRef
	At    time.Time `json:"at"`
	Moved bool      `json:"moved,omitempty"` // it had stored steps, so it may resume
}

func (g *queueGate) refOf(c symptom.Call) jobRef {
	return jobRef{g.member.Queue, storable(c.Type), storable(c.ID)}
}

// noteInterrupted adds the calls that the drain of g has cancelled to the following reports.
func (r *reporter) noteInterrupted(g *queueGate, at time.Time) {
	r.interrupted = slices.DeleteFunc(r.interrupted, func(i interruption) bool { return at.Sub(i.At) > keepLost })
	for _, c := range g.member.Watch.TakeInterrupted() {
		if c.ID != "" && len(r.interrupted) < maxListedJobs {
			r.interrupted = append(r.interrupted, interruption{g.refOf(c), at.UTC(), c.StoredSteps})
		}
	}
}

func longRuns(open []*queueGate) (all []jobRef) {
	for _, g := range open {
		for _, c := range g.member.Watch.LongRuns() {
			all = append(all, g.refOf(c))
		}
	}
	return all[:min(len(all), maxListedJobs)]
}

// restartingJobs returns an item for each unfinished job that was interrupted repeatedly.
func restartingJobs(reports []storedReport, now time.Time) (all []Attention) {
	byJob := make(map[jobRef][]interruption)
	running := make(map[jobRef]bool)
	for _, r := range reports {
		for _, i := range r.Interrupted {
			byJob[i.jobRef] = append(byJob[i.jobRef], i)
		}
		for _, job := range r.LongRuns {
			running[job] = running[job] || r.State == WorkerLive
		}
	}
	for job, times := range byJob {
		slices.SortFunc(times, func(a, b interruption) int { return a.At.Compare(b.At) })
		last := times[len(times)-1]
		if len(times) < minRestarts || !running[job] && now.Sub(last.At) > restartGap {
			continue
		}
		a := Attention{Kind: symptom.Restarting, Queue: job.Queue, Name: job.Type, MessageID: job.ID, Since: times[0].At}
		a.Text = fmt.Sprintf("%d shutdowns have cancelled the same job (%s). Let it finish before the next deploy, raise Runtime.DrainTimeout, or divide it into steps.",
			len(times), cmp.Or(job.Type, "no type"))
		if last.Moved {
			a.Severity = settle.SeverityInfo
		}
		all = append(all, a)
	}
	slices.SortFunc(all, func(a, b Attention) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.MessageID, b.MessageID))
	})
	return all
}
