package jobtree

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
)

// maxStepRows is the most entries that are read from the table of steps.
const maxStepRows = 1000

// Steps has the latest entries of a job.
type Steps struct {
	Entries []steplog.Entry // in the order in which they were first stored
	Omitted int             // the number of earlier entries
	Version int             // see job.Version; 0 until the job has made its first call
	Err     error           // why some or all are missing
}

// Steps returns the entries in a job's column, and the latest of those that have moved to rows. A job without rows
// costs no statement.
func (r Reader) Steps(ctx context.Context, job *sqlq.Job) Steps {
	log, err := steplog.Parse(job.Steps)
	s := Steps{Entries: log.Entries, Err: err}
	if log.Seed != "" {
		s.Version = max(log.Version, 1)
	}
	rows := workflow.StepRowsOf(r.Jobs)
	if log.Rows.Count == 0 || rows == nil {
		return s
	}
	moved, omitted, err := rows.Latest(ctx, job.ID, log.Rows.ID, maxStepRows)
	if s.Err = err; err != nil {
		return s
	}
	// A running job may have moved an entry since its column was read.
	moved = slices.DeleteFunc(moved, func(e steplog.Entry) bool { return log.Index(e.Name) >= 0 })
	s.Entries, s.Omitted = append(moved, log.Entries...), omitted
	slices.SortStableFunc(s.Entries, func(a, b steplog.Entry) int {
		return cmp.Compare(cmp.Or(a.Position, math.MaxInt), cmp.Or(b.Position, math.MaxInt))
	})
	return s
}

// StepStatus describes an entry of a job's steps. Unlike Entry.Status, it does not say that an ended job waits, and it
// names the cases of a First that is over.
func StepStatus(job *sqlq.Job, e steplog.Entry) string {
	hasEnded := job.Status == sqlq.JobDead || job.Status == sqlq.JobCompleted
	ended := job.Processed
	if job.Status == sqlq.JobDead {
		ended = job.Due
	}
	text := e.Status()
	switch {
	case e.IsOpenAwait() && !hasEnded:
		return text
	case e.IsOpenAwait():
		text = "no signal before the job ended"
	case e.Kind == steplog.Sleep && hasEnded && e.Until.After(ended):
		text = "the job ended during this sleep, which was to last until " + e.Until.UTC().Format(time.RFC3339)
	}
	if cases := slices.Concat(e.Signals, e.Mailboxes); len(cases) > 1 || len(cases) == 1 && e.From == "" {
		for i, name := range cases {
			cases[i] = strconv.Quote(name)
		}
		text += "; it waited for " + strings.Join(cases, " or ")
	}
	return text
}
