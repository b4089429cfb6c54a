package settleui

import (
	"context"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/sqlq"
)

const maxSteps = 200 // the latest steps that a page lists

// jobRecord is the record of a job, as the pages of a job and of a dead letter show it.
type jobRecord struct {
	Progress     *jobProgress
	Result       *body
	Attempts     []attempt
	Steps        []step
	StepsOmitted int
	StepsErr     error
	Version      int // 0 if the job has none yet
}

// jobProgress is a handler's latest report.
type jobProgress struct {
	Done, Total int64
	Text        string
}

// attempt is one run of a handler, with texts that are ready to show.
type attempt struct {
	sqlq.Attempt
	Ended bool
}

// step is one stored step.
type step struct {
	steplog.Entry
	State, Excerpt string
	Cause          string // the failure that job.Try has stored
}

func (v visibility) newRecord(j *sqlq.Job, steps jobtree.Steps) jobRecord {
	j = v.record(*j)
	r := jobRecord{Progress: newProgress(j.Progress)}
	if len(j.Result) > 0 {
		r.Result = new(readBody(display.Unescape(j.Result)))
	}
	for i, a := range j.History {
		ended := a.Outcome != ""
		a.Outcome = cut(display.Outcome(a.Outcome, j.Status == sqlq.JobRunning && i == len(j.History)-1), excerptSize)
		a.Worker = cut(a.Worker, excerptSize)
		a.Error = escapeBidi(a.Error)
		a.Stack = escapeBidi(a.Stack)
		a.Note = escapeBidi(a.Note)
		r.Attempts = append(r.Attempts, attempt{a, ended})
	}
	first := max(len(steps.Entries)-maxSteps, 0)
	r.StepsOmitted = steps.Omitted + first
	r.StepsErr = steps.Err
	r.Version = steps.Version
	for _, e := range steps.Entries[first:] {
		e.Name = cut(e.Name, excerptSize)
		excerpt := cut(string(display.Unescape(e.Value)), 4*excerptSize)
		if excerpt != "" && jobtree.IsSignalEntry(e) && !v.signals() {
			excerpt = hiddenText
		}
		shown := step{Entry: e, State: cut(jobtree.StepStatus(j, e), causeSize), Excerpt: excerpt}
		if e.Failure != nil {
			shown.Cause = v.cause(cut(e.Failure.Text, causeSize))
		}
		r.Steps = append(r.Steps, shown)
	}
	return r
}

// deadJob returns a dead letter as a job, or nil if it has no readable record.
func deadJob(ctx context.Context, q queue, id string) *sqlq.Job {
	if q.jobs == nil || q.jobs.Table().History == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	j, err := q.jobs.Job(ctx, id, q.deadLetter)
	if err != nil || j.Status != sqlq.JobDead { // a live job can have the id of a row in a dead-letter table
		return nil
	}
	return &j
}

// newProgress returns nil if the handler has reported nothing.
func newProgress(p sqlq.Progress) *jobProgress {
	if p == (sqlq.Progress{}) {
		return nil
	}
	return &jobProgress{p.Done, p.Total, cut(display.Progress(p.Done, p.Total, p.Message), 2*excerptSize)}
}

// Finals returns the links that filter the list by final state, or nil if it cannot be filtered.
func (l list) Finals() (links []section) {
	if l.State != string(sqlq.JobCompleted) || l.Summary.jobs.Table().FinalState == "" {
		return nil
	}
	for _, final := range []sqlq.FinalState{"", sqlq.FinalSucceeded, sqlq.FinalDropped, sqlq.FinalCancelled, sqlq.FinalExpired} {
		to := l.At.list()
		text := "All"
		to.Final = string(final)
		if final != "" {
			text = title(to.Final)
		}
		links = append(links, section{text, to.String(), to.Final == l.At.Final})
	}
	return links
}
