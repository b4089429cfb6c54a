package control

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq"
)

// This file separates the backlog of paused keys from the rest, so that a pause neither looks like a stall nor
// hides one.

// unpausedPage is the number of jobs that one sample reads.
const unpausedPage = 1000

// unpaused describes the due jobs of a queue table that no pause holds back.
type unpaused struct {
	Due int            `json:"due"` // a lower bound
	Age *time.Duration `json:"age,omitempty"`
}

// readUnpaused returns the first due jobs that no pause holds back. It returns nil if the queue has no paused
// key, or if its messages cannot be listed.
//
// A paused key may have any number of jobs ahead of the others. Each call therefore reads one page, and the next
// call continues behind that page if all its jobs were paused.
func (r *reporter) readUnpaused(ctx context.Context, name string, q depthSource, s sample) *unpaused {
	after := r.pausedUpTo[name]
	delete(r.pausedUpTo, name)
	table, ok := q.Source.(sqlq.Browser)
	if !ok || len(q.pauses) == 0 {
		return nil
	}
	if s.Depth.Due == 0 {
		return &unpaused{}
	}
	t := table.Table()
	query := sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobReady}, After: after, Limit: unpausedPage, Preview: 1}
	if t.FIFO { // a paused job blocks its ordering key while it is deferred, too
		query.State = sqlq.JobUnfinished
	}
	page, err := callWith(ctx, q.values, func(ctx context.Context) (sqlq.JobPage, error) { return table.Jobs(ctx, query) })
	if err != nil {
		if !errors.Is(err, errors.ErrUnsupported) && !errors.Is(ctx.Err(), context.Canceled) {
			r.warnUnread(name, err, "consuming is not affected, but a paused key may hide a stall of this queue")
		}
		return nil
	}
	jobs := readyUnpaused(page.Jobs, q.pauses, t)
	switch {
	case len(jobs) > 0:
		r.pausedUpTo[name] = after
	case t.FIFO && page.Next != "": // a later page does not show which of its jobs wait behind a paused one
		return nil
	default:
		r.pausedUpTo[name] = page.Next
	}
	found := &unpaused{Due: len(jobs)}
	for _, job := range jobs {
		if s.Age != nil && !job.Due.IsZero() {
			found.Age = peak(found.Age, new(s.At.Sub(job.Due)))
		}
	}
	return found
}

// readyUnpaused returns the ready jobs of a page that neither are paused nor wait behind a paused job.
func readyUnpaused(jobs []sqlq.Job, pauses []KeyPause, t sqlq.Table) []sqlq.Job {
	var fields []By
	paused := make(map[scopeKey]bool, len(pauses))
	for _, p := range pauses {
		paused[scopeKey{p.By, p.Key}] = true
		if !slices.Contains(fields, p.By) {
			fields = append(fields, p.By)
		}
	}
	blocked := make(map[string]bool) // by ordering key
	jobs = slices.DeleteFunc(jobs, func(job sqlq.Job) bool {
		m := job.Message
		isPaused := slices.ContainsFunc(fields, func(by By) bool { return paused[scopeKey{by, by.keyIn(m)}] })
		if isPaused && t.FIFO && (t.Key == "" || m.Key != "") {
			blocked[m.Key] = true
		}
		return isPaused
	})
	// A deferred job may be listed after those that wait behind it, so this needs a second pass.
	return slices.DeleteFunc(jobs, func(job sqlq.Job) bool { return blocked[job.Message.Key] || job.Status != sqlq.JobReady })
}

// keyPauses returns the pauses that the subscription obeys, without their ends.
func (g *queueGate) keyPauses() (all []KeyPause) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for k := range g.paused {
		all = append(all, KeyPause{By: k.by, Key: k.key})
	}
	return all
}

// pauseHolds reports whether the subscription has received a message of a key that is still paused.
func (g *queueGate) pauseHolds() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.ContainsFunc(g.excluded, func(s *scope) bool { return s.paused })
}

// discountPauses removes from a reading what the paused keys explain. rest is the Unpaused of that reading, and
// holds is the PauseHolds of any process. The caller holds mu.
func (g *queueGate) discountPauses(depth *symptom.Depth, peers *symptom.Peers, rest *unpaused, holds bool) {
	switch {
	case len(g.paused) == 0:
	case rest != nil:
		depth.Due = rest.Due
		depth.Age = rest.Age
		// In an ordered queue, a paused message waits in the process, and looks like a prefetched one.
		waits := slices.ContainsFunc(g.excluded, func(s *scope) bool { return s.paused && s.waiters > 0 })
		peers.Active = peers.Active || waits
		peers.OnlyPauses = !waits && len(g.rules.fields) == 0
	case holds:
		// A broker does not say how many of its due messages are paused, so all of them may be. An inexact
		// reading without an age still shows a stall while every worker is occupied.
		depth.Inexact = true
		depth.Age = nil
		peers.Active = true
	}
}
