package waiting

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// This file compares the limits and paused values of a queue with its jobs.

// sampleSize is the number of jobs that are read in each state.
const sampleSize = 1000

// Demand says which jobs the limits of a queue apply to. The zero value knows none.
type Demand struct {
	// IsCounted reports that the ready jobs were read, and AtLeast that there are more of them.
	IsCounted, AtLeast bool

	ready     map[scopeKey]int
	unmatched map[scopeKey]bool
}

// scopeKey is the By and Key of a limit, or one key under a general limit.
type scopeKey struct {
	by  control.By
	key string
}

// Ready returns the number of ready jobs that have one key. With an empty key, it counts all that the general limit
// applies to.
func (d Demand) Ready(by control.By, key string) int { return d.ready[scopeKey{by, key}] }

// ReadyText formats the result of Ready.
func (d Demand) ReadyText(by control.By, key string) string {
	switch {
	case !d.IsCounted:
		return "-"
	case d.AtLeast:
		return strconv.Itoa(d.Ready(by, key)) + "+"
	}
	return strconv.Itoa(d.Ready(by, key))
}

// IsUnmatched reports whether the queue has recent jobs, and a limit or a paused value applies to none of them.
func (d Demand) IsUnmatched(by control.By, key string) bool { return d.unmatched[scopeKey{by, key}] }

// HasRules reports whether q has a limit or a paused value, without which its demand is zero.
func HasRules(q control.Queue) bool { return len(q.Limits)+len(q.KeyPauses) > 0 }

// ReadDemand samples the unfinished and completed jobs of a queue, and the job types of its last day. jobs is nil
// for a broker, where only the types are known.
func ReadDemand(ctx context.Context, ctl *control.Control, q control.Queue, jobs sqlq.Browser) (d Demand, err error) {
	if !HasRules(q) {
		return d, nil
	}
	d.ready = make(map[scopeKey]int)
	var recent []settle.Message
	for _, state := range []sqlq.JobState{sqlq.JobReady, sqlq.JobRunning, sqlq.JobScheduled, sqlq.JobRetrying, sqlq.JobCompleted} {
		if jobs == nil {
			break
		}
		page, err := jobs.Jobs(ctx, sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: state}, Limit: sampleSize, Preview: 1})
		if err != nil && !errors.Is(err, errors.ErrUnsupported) {
			return Demand{}, err
		}
		for _, job := range page.Jobs {
			recent = append(recent, job.Message)
		}
		if state == sqlq.JobReady {
			d.countReady(q, recent)
			d.AtLeast = page.Next != ""
		}
	}
	isSampled := len(recent) > 0
	history, err := ctl.History(ctx, control.Day, control.Exactly(q.Name))
	if err != nil {
		return d, err
	}
	for _, t := range history[0].Types {
		recent = append(recent, settle.Message{Type: t.Type})
	}
	knowsTypes := len(recent) > 0 && !slices.ContainsFunc(history[0].Types, func(t control.TypeCounts) bool { return t.Type == control.OtherTypes })
	d.unmatched = make(map[scopeKey]bool)
	var paused control.Queue // a pause selects the same jobs as a limit for its value
	for _, p := range q.KeyPauses {
		paused.Limits = append(paused.Limits, control.Limit{By: p.By, Key: p.Key, Concurrency: 1})
	}
	for _, l := range slices.Concat(q.Limits, paused.Limits) {
		d.unmatched[scopeKey{l.By, l.Key}] = isSampled || knowsTypes && l.By == control.ByType
	}
	for _, m := range slices.Concat(q.Matches(recent...), paused.Matches(recent...)) {
		delete(d.unmatched, scopeKey{m.Limit.By, m.Limit.Key})
	}
	for _, u := range q.Usage { // a key that is in use may be beyond the sample
		delete(d.unmatched, scopeKey{u.By, u.Key})
		delete(d.unmatched, scopeKey{by: u.By})
	}
	return d, nil
}

func (d *Demand) countReady(q control.Queue, ready []settle.Message) {
	d.IsCounted = true
	for _, m := range q.Matches(ready...) {
		d.ready[scopeKey{m.Usage.By, m.Usage.Key}] += m.Messages
		if m.Limit.Key != m.Usage.Key {
			d.ready[scopeKey{by: m.Limit.By}] += m.Messages
		}
	}
}
