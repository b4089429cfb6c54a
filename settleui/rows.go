package settleui

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
)

const (
	excerptSize = 120             // characters of a body in a list
	previewSize = 4 * excerptSize // bytes of a body that are read for that
)

// table is a list of jobs or dead letters.
type table struct {
	Rows      []row
	TimeTitle string
	Actions   []*button // if there are any, rows can be selected
}

// row is one job or dead letter. It holds only what a list shows, so that the bodies of a page are
// not in memory together.
type row struct {
	ID, Name, Address string
	Type, SameType    string // SameType and SameKey are the addresses of quick filters
	Key, SameKey      string
	Queue, QueueList  string // in the list of all queues: the job's queue, and the address of its list
	Excerpt, Cause    string
	Attempts, Snoozes int
	Limit             int // of the attempts; 0 if it is unknown
	Priority          int
	At                time.Time
	Final             string       // the recorded final state of a completed job, or the state in the list of waiting jobs
	Progress          *jobProgress // nil for a job that succeeded
	Running           string       // for how long and where; empty if it is unknown

	jobType string // uncut
}

// HasQueues reports whether the table needs a Queue column.
func (t table) HasQueues() bool { return len(t.Rows) > 0 && t.Rows[0].Queue != "" }

// HasKeys reports whether the table needs a Key column.
func (t table) HasKeys() bool {
	return slices.ContainsFunc(t.Rows, func(r row) bool { return r.Key != "" })
}

// HasRunning reports whether the table needs a Running column.
func (t table) HasRunning() bool {
	return slices.ContainsFunc(t.Rows, func(r row) bool { return r.Running != "" })
}

// HasPriorities reports whether the table needs a Priority column.
func (t table) HasPriorities() bool {
	return slices.ContainsFunc(t.Rows, func(r row) bool { return r.Priority != 0 })
}

// Types returns the distinct job types, as suggestions for the filter.
func (t table) Types() (types []string) {
	for _, r := range t.Rows {
		if r.SameType != "" {
			types = append(types, r.Type)
		}
	}
	slices.Sort(types)
	return slices.Compact(types)
}

// newRow describes a message of the list at.
func (v visibility) newRow(at address, m *settle.Message, cause string) row {
	m = v.message(*m)
	r := row{Type: cut(m.Type, excerptSize), Key: cut(m.Key, excerptSize), Priority: m.Priority}
	if v.Errors {
		r.Cause = cut(cause, 2*excerptSize)
	}
	r.jobType = m.Type
	switch preview := m.Body[:min(len(m.Body), previewSize)]; {
	case !v.Arguments:
		r.Excerpt = hiddenText
	case isText(preview):
		r.Excerpt = cut(strings.ToValidUTF8(string(preview), ""), excerptSize)
	default:
		r.Excerpt = "(binary)"
	}
	at = at.inState(cmp.Or(at.State, string(sqlq.JobDead)))
	if fitsFilter(m.Type) {
		byType := at
		byType.Type = m.Type
		r.SameType = byType.String()
	}
	if fitsFilter(m.Key) && v.UniqueKeys() {
		byKey := at
		byKey.Key = m.Key
		r.SameKey = byKey.String()
	}
	return r
}

// fitsFilter reports whether a link can carry the value.
func fitsFilter(value string) bool {
	return value != "" && len(value) <= previewSize && utf8.ValidString(value)
}

// jobRows describes a page of jobs from the table of q.
func (h *handler) jobRows(ctx context.Context, q queue, at address, jobs []sqlq.Job) (rows []row) {
	h.setDueTimes(ctx, q, jobs)
	for i := range jobs {
		rows = append(rows, h.sees.jobRow(at, &jobs[i]))
	}
	return rows
}

// setDueTimes calls [waiting.SetDueTimes]. After a failure, the jobs are still worth listing.
func (h *handler) setDueTimes(ctx context.Context, q queue, jobs []sqlq.Job) {
	if err := waiting.SetDueTimes(ctx, q.jobs, jobs); err != nil {
		h.logger().WarnContext(ctx, "web UI cannot read the waits of listed jobs", "error", err)
	}
}

func jobsOf(listed []action.Job) (jobs []sqlq.Job) {
	for _, j := range listed {
		jobs = append(jobs, j.Job)
	}
	return jobs
}

func (v visibility) jobRow(at address, j *sqlq.Job) row {
	j = v.record(*j)
	r := v.in(j.Group).newRow(at, &j.Message, j.Cause)
	r.ID = j.ID
	r.Name = cut(j.ID, excerptSize)
	r.Attempts = j.Attempts
	r.Snoozes = j.Snoozes
	r.At = j.Due
	switch j.Status {
	case sqlq.JobCompleted:
		r.At = j.Processed
	case sqlq.JobRunning:
		r.At = j.LeasedUntil
		r.Running = runningText(j)
	}
	r.Final = cut(string(j.Final), excerptSize)
	if at.State == string(sqlq.JobWaiting) {
		r.Final = string(j.Status)
	}
	if j.Final != sqlq.FinalSucceeded {
		r.Progress = newProgress(j.Progress)
	}
	r.Address = address{Source: at.Source, Job: j.ID}.String()
	return r
}

// runningText returns for how long and where a job has been running, or "" if that is not recorded.
// A process without the record may have claimed the job after the last recorded attempt crashed.
func runningText(j *sqlq.Job) string {
	if j.Status != sqlq.JobRunning || len(j.History) == 0 {
		return ""
	}
	last := j.History[len(j.History)-1]
	if last.Outcome != "" || last.Number != j.Attempts {
		return ""
	}
	return "for " + span(max(time.Since(last.Start).Round(time.Second), 0)) + " on " + cut(last.Worker, excerptSize)
}

func (v visibility) letterRow(at address, l *deadletter.Letter) row {
	r := v.in(l.To).newRow(at, &l.Message, l.Cause)
	r.ID = l.ID
	r.Name = cut(cmp.Or(l.Message.ID, l.ID), excerptSize)
	r.Attempts = l.Attempts
	r.At = l.At
	at = at.list()
	at.Letter = l.ID
	r.Address = at.String()
	return r
}

// timeTitle names the time that the rows of a state show.
func timeTitle(state string) string {
	switch sqlq.JobState(state) {
	case sqlq.JobWaiting, sqlq.JobReady:
		return "Due"
	case sqlq.JobScheduled, sqlq.JobRetrying:
		return "Runs"
	case sqlq.JobRunning:
		return "Lease ends"
	case sqlq.JobCompleted:
		return "Finished"
	}
	return "Failed"
}
