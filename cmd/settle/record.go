package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
)

// This file prints the record of a job: its final state, progress, result, steps and attempts.

// jobRecord is the JSON form of a record.
type jobRecord struct {
	Final    sqlq.FinalState `json:"final_state,omitempty"`
	Progress jobProgress     `json:"progress,omitzero"`
	Result   json.RawMessage `json:"result,omitempty"`
	Version  int             `json:"version,omitempty"`
	Steps    []steplog.Entry `json:"steps,omitempty"`
	Omitted  int             `json:"steps_omitted,omitempty"`
	StepsErr string          `json:"steps_error,omitempty"`
	History  []attempt       `json:"history,omitempty"`
}

type jobProgress struct {
	Done    int64  `json:"done"`
	Total   int64  `json:"total"`
	Message string `json:"message,omitempty"`
}

// attempt has neither Seconds nor Outcome if it has no end.
type attempt struct {
	Number   int       `json:"attempt"`
	Start    time.Time `json:"start"`
	Seconds  *float64  `json:"seconds,omitempty"`
	Worker   string    `json:"worker"`
	Outcome  string    `json:"outcome,omitempty"`
	Error    string    `json:"error,omitempty"`
	Stack    string    `json:"stack,omitempty"`
	Note     string    `json:"note,omitempty"`
	AfterGap bool      `json:"after_gap,omitempty"`
}

func recordOf(job *sqlq.Job, steps jobtree.Steps) jobRecord {
	r := jobRecord{Final: job.Final, Progress: jobProgress(job.Progress), Result: job.Result, Version: steps.Version, Steps: steps.Entries, Omitted: steps.Omitted}
	if steps.Err != nil {
		r.StepsErr = steps.Err.Error()
	}
	for _, a := range job.History {
		out := attempt{a.Number, a.Start.UTC(), nil, a.Worker, a.Outcome, a.Error, a.Stack, a.Note, a.AfterGap}
		if a.Outcome != "" {
			out.Seconds = new(a.Duration.Seconds())
		}
		r.History = append(r.History, out)
	}
	return r
}

// deadJob returns a dead letter as a job. The job is zero if the server keeps no record of it.
func deadJob(ctx context.Context, srv server, dlq string, l *deadletter.Letter) *sqlq.Job {
	if t, ok := srv.(*sqlBackend); ok && t.loaded && t.table.History != "" {
		if q, err := t.queue(ctx, cmp.Or(l.To, action.UnknownOrigin)); err == nil {
			if job, err := q.Job(ctx, l.ID, dlq); err == nil && job.Status == sqlq.JobDead {
				return &job
			}
		}
	}
	return new(sqlq.Job)
}

// stateText returns the final state of a job that has one, so that a cancelled job is not listed as
// completed.
func stateText(job *sqlq.Job) string {
	return line(cmp.Or(string(job.Final), string(job.Status)), narrow)
}

func progressText(p sqlq.Progress) string { return display.Progress(p.Done, p.Total, p.Message) }

// outcomeText describes how the attempt at position i of the job's history ended.
func outcomeText(job *sqlq.Job, i int) string {
	a := job.History[i]
	ran := a.Duration.Round(time.Microsecond)
	switch a.Outcome {
	case "":
		return display.Outcome("", job.Status == sqlq.JobRunning && i == len(job.History)-1)
	case "retried", "snoozed", "released":
	default:
		return fmt.Sprintf("%s after %v", a.Outcome, ran)
	}
	next := nextStart(job, i)
	if next.IsZero() {
		return fmt.Sprintf("ran for %v, %s", ran, a.Outcome)
	}
	delay := max(next.Sub(a.Start.Add(a.Duration)), 0).Round(time.Millisecond)
	if a.Outcome == "retried" {
		return fmt.Sprintf("ran for %v, retried after %v", ran, delay)
	}
	return fmt.Sprintf("ran for %v, %s for %v", ran, a.Outcome, delay)
}

// nextStart returns when the attempt after position i began or is due, or zero if that is unknown. The
// history does not store the delay itself.
func nextStart(job *sqlq.Job, i int) time.Time {
	isLast := i == len(job.History)-1
	switch {
	case isLast && sqlq.JobWaiting.Includes(job.Status):
		return waiting.DueTime(job)
	case isLast, job.History[i+1].AfterGap:
		return time.Time{}
	}
	return job.History[i+1].Start
}

// recordText returns the attempts, the steps and the result of a job as printable text.
func recordText(job *sqlq.Job, steps jobtree.Steps) string {
	var out strings.Builder
	r := recordOf(job, steps)
	if len(r.History) > 0 {
		out.WriteString("\nhistory\n")
	}
	for i, a := range job.History {
		if a.AfterGap {
			out.WriteString("  (attempts omitted)\n")
		}
		fmt.Fprintf(&out, "  %d  %s  %s  %s\n", a.Number, formatTime(a.Start), line(a.Worker, wide), line(outcomeText(job, i), wide))
		for text := range strings.Lines(strings.TrimSpace(cmp.Or(a.Error, a.Note) + "\n" + a.Stack)) {
			fmt.Fprintf(&out, "     %s\n", strings.TrimSuffix(text, "\n"))
		}
	}
	if len(r.Steps) > 0 || r.StepsErr != "" {
		fmt.Fprintln(&out, strings.TrimSuffix("\nsteps\n"+r.StepsErr, "\n"))
	}
	if r.Omitted > 0 {
		fmt.Fprintf(&out, "  (%d earlier steps omitted)\n", r.Omitted)
	}
	for _, e := range r.Steps {
		fmt.Fprintf(&out, "  %s\n", strings.TrimSpace(fmt.Sprintf("%s  %s  %s  %s", line(e.Name, wide), formatTime(e.At), jobtree.StepStatus(job, e), line(string(display.Unescape(e.Value)), wide))))
		if e.Failure != nil {
			fmt.Fprintf(&out, "     %s\n", line(e.Failure.Text, display.Limit))
		}
	}
	if result := display.Unescape(r.Result); len(result) > 0 {
		if indented, ok := display.Indent(result); ok {
			result = indented
		}
		fmt.Fprintf(&out, "\nresult\n%s\n", result)
	}
	return printable(truncate(out.String()))
}
