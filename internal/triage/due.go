package triage

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/reason"
	"github.com/settlemq/settle/internal/search"
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/sqlq"
)

// This file joins the retrying jobs with the failed jobs that are due, whose state is ready. It reads the
// retrying jobs first, so that it does not miss a job that becomes due meanwhile.

// dueCursor begins a position among the jobs that are due.
const dueCursor = "~due~"

// changeStep is how many jobs are changed after one reading of their states.
const changeStep = 1000

// builtIn is a queue of package sqlq. A custom [sqlq.Browser] may ignore CauseID, and would then take every
// ready job for a failed one.
type builtIn interface {
	tablejobs.Source
	StatesOf(ctx context.Context, ids []string, deadLetter string) (map[string]sqlq.Job, error)
}

// FindsDue reports whether a table can find the failed jobs that are due.
func FindsDue(table sqlq.Browser) bool {
	_, ok := table.(builtIn)
	return ok
}

// WithDue returns a queue of a table whose retrying jobs include the failed jobs that are due. It is for that
// state only. It returns jobs itself unless the table [FindsDue].
func WithDue(jobs, table sqlq.Browser) sqlq.Browser {
	if states, ok := table.(builtIn); ok {
		return queueWithDue{jobs, states}
	}
	return jobs
}

// TableWithDue is like [WithDue] for all queues of a table that [FindsDue].
func TableWithDue(table tablejobs.Reader) tablejobs.Reader { return tableWithDue{table} }

// dueFilter returns the filter of the jobs that f would select if they were not due.
func dueFilter(f sqlq.JobFilter) sqlq.JobFilter {
	f.State = sqlq.JobReady
	f.CauseID = reason.FailedID(f.CauseID)
	return f
}

// readWithDue returns a page of the retrying jobs, and continues it with the jobs that are due. read returns
// a page of one state, and the position of the next.
func readWithDue[J any](q sqlq.JobQuery, id func(J) string, read func(sqlq.JobQuery) ([]J, string, error)) (jobs []J, next string, err error) {
	began := time.Now()
	after, isDue := strings.CutPrefix(q.After, dueCursor)
	if !isDue {
		if jobs, next, err = read(q); err != nil || next != "" {
			return jobs, next, err
		}
		after = ""
	}
	isFull := len(jobs) == q.Limit
	q.JobFilter = dueFilter(q.JobFilter)
	q.After = after
	q.Limit = max(q.Limit-len(jobs), 1) // one more job shows whether there is another page
	if q.Timeout > 0 {
		q.Timeout = max(q.Timeout-time.Since(began), 1)
	}
	due, next, err := read(q)
	switch {
	case err != nil:
		return nil, "", err
	case isFull && len(due) > 0:
		return jobs, dueCursor, nil
	case next != "":
		next = dueCursor + next
	}
	return appendNew(jobs, due, id), next, nil
}

// appendNew appends the jobs that the list does not have yet.
func appendNew[J any](list, more []J, id func(J) string) []J {
	seen := make(map[string]bool, len(list))
	for _, job := range list {
		seen[id(job)] = true
	}
	return append(list, slices.DeleteFunc(more, func(job J) bool { return seen[id(job)] })...)
}

func itself(id string) string { return id }

type queueWithDue struct {
	sqlq.Browser
	table builtIn
}

// Jobs implements [sqlq.Browser]. The query must have a Limit.
func (q queueWithDue) Jobs(ctx context.Context, query sqlq.JobQuery) (page sqlq.JobPage, err error) {
	read := func(query sqlq.JobQuery) ([]sqlq.Job, string, error) {
		part, err := q.Browser.Jobs(ctx, query)
		page.Stopped = part.Stopped
		page.Scanned += part.Scanned
		page.MissingIndex = part.MissingIndex
		page.SimilarPaths = search.MergePaths(page.SimilarPaths, part.SimilarPaths)
		page.AsOf = cmp.Or(page.AsOf, part.AsOf)
		return part.Jobs, part.Next, err
	}
	jobs, next, err := readWithDue(query, func(j sqlq.Job) string { return j.ID }, read)
	page.Jobs = jobs
	page.Next = next
	if len(jobs) > 0 {
		page.SimilarPaths = nil
	}
	return page, err
}

// SelectJobs implements [sqlq.Browser].
func (q queueWithDue) SelectJobs(ctx context.Context, f sqlq.JobFilter) ([]string, error) {
	retrying, err := q.Browser.SelectJobs(ctx, f)
	if err != nil {
		return nil, err
	}
	due, err := q.Browser.SelectJobs(ctx, dueFilter(f))
	return appendNew(retrying, due, itself), err
}

// Job implements [sqlq.Browser].
func (q queueWithDue) Job(ctx context.Context, id, deadLetter string) (sqlq.Job, error) {
	job, err := q.Browser.Job(ctx, id, deadLetter)
	if isDue(job) {
		job.Status = sqlq.JobRetrying
	}
	return job, err
}

func isDue(job sqlq.Job) bool {
	return job.Status == sqlq.JobReady && reason.HasJob(job.Cause, job.Attempts, reason.AnyID)
}

// ChangeJobs implements [sqlq.Browser]. The ids must be distinct. A job that is due already counts as run.
func (q queueWithDue) ChangeJobs(ctx context.Context, ids []string, c sqlq.JobChange) (sqlq.JobResult, error) {
	sum := sqlq.JobResult{Total: len(ids)}
	progress := c.Progress
	if progress != nil {
		c.Progress = func(r sqlq.JobResult) { progress(plus(sum, r)) }
	}
	for step := range slices.Chunk(ids, changeStep) {
		jobs, err := q.table.StatesOf(ctx, step, "")
		if err != nil {
			return sum, err
		}
		byState := make(map[sqlq.JobState][]string)
		for _, id := range step {
			state := sqlq.JobRetrying
			if isDue(jobs[id]) {
				state = sqlq.JobReady
			}
			byState[state] = append(byState[state], id)
		}
		if c.Action == sqlq.JobRunNow {
			sum.Done += len(byState[sqlq.JobReady])
			delete(byState, sqlq.JobReady)
		}
		for c.IfState = range byState {
			r, err := q.Browser.ChangeJobs(ctx, byState[c.IfState], c)
			if sum = plus(sum, r); err != nil {
				return sum, err
			}
		}
	}
	return sum, nil
}

// plus adds the result of a step to a sum, and keeps the reasons of the first steps.
func plus(sum, step sqlq.JobResult) sqlq.JobResult {
	sum.Done += step.Done
	sum.Skipped += step.Skipped
	sum.Failed += step.Failed
	if len(sum.Errors) < changeStep {
		sum.Errors = slices.Concat(sum.Errors, step.Errors)
	}
	return sum
}

type tableWithDue struct{ tablejobs.Reader }

// Page implements [tablejobs.Reader].
func (t tableWithDue) Page(ctx context.Context, f tablejobs.Filter, after string, limit, preview int) (page tablejobs.Page, err error) {
	read := func(query sqlq.JobQuery) ([]tablejobs.Job, string, error) {
		f.JobFilter = query.JobFilter
		part, err := t.Reader.Page(ctx, f, query.After, query.Limit, preview)
		part.Scanned += page.Scanned
		part.SimilarPaths = search.MergePaths(page.SimilarPaths, part.SimilarPaths)
		part.AsOf = cmp.Or(page.AsOf, part.AsOf)
		page = part
		return part.Jobs, part.Next, err
	}
	query := sqlq.JobQuery{JobFilter: f.JobFilter, After: after, Limit: limit}
	jobs, next, err := readWithDue(query, func(j tablejobs.Job) string { return j.ID }, read)
	page.Jobs = jobs
	page.Next = next
	if len(jobs) > 0 {
		page.SimilarPaths = nil
	}
	return page, err
}

// Select implements [tablejobs.Reader].
func (t tableWithDue) Select(ctx context.Context, f tablejobs.Filter) ([]tablejobs.Part, []tablejobs.Skip, error) {
	parts, skipped, err := t.Reader.Select(ctx, f)
	if err != nil {
		return nil, nil, err
	}
	f.JobFilter = dueFilter(f.JobFilter)
	due, _, err := t.Reader.Select(ctx, f)
	for _, part := range due {
		if i := slices.IndexFunc(parts, func(p tablejobs.Part) bool { return p.Group == part.Group }); i >= 0 {
			parts[i].IDs = appendNew(parts[i].IDs, part.IDs, itself)
		} else {
			parts = append(parts, part)
		}
	}
	return parts, skipped, err
}
