package admin

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads the jobs of a queue for [sqlq.Browser]. jobs_queues.go lists queues, jobs_counts.go
// counts jobs, jobs_search.go and jobs_scan.go page through a state, and jobs_change.go changes jobs.

// jobs reads the rows of a queue, or of its dead-letter queue.
type jobs struct {
	*messages
	l *schema.Layout // a copy of the layout of messages that knows its indexes
}

// jobs returns the queue's jobs, or its dead letters if deadLetter is not empty.
func (q *Queue) jobs(ctx context.Context, deadLetter string) (*jobs, error) {
	if why := schema.InvalidText(deadLetter); why != "" {
		return nil, schema.ConfigError(q.name, "DeadLetter", "it "+why, "correct the name")
	}
	m, err := q.messages(ctx, q.reader(), deadLetter)
	if err != nil {
		return nil, err
	}
	l := *m.l
	j := &jobs{messages: m, l: &l}
	if l.Index, err = q.db.Dialect.Index(ctx, q.reader(), &l); err != nil {
		return nil, m.failed("reading the table's indexes", err)
	}
	switch internal, err := j.internal(ctx, l.GroupValue); {
	case err != nil:
		return nil, m.failed("reading the queue", err)
	case internal:
		return nil, schema.ConfigError(q.name, "GroupValue", fmt.Sprintf("group %q holds unique keys or cancel requests, not jobs", l.GroupValue), "use a name that Queues returns")
	}
	return j, nil
}

// query runs a query that an index must serve, and calls scan for each row. The query may use :group
// and :now in addition to args.
func (j *jobs) query(ctx context.Context, text string, args schema.Args, scan func(driver.Rows) error) error {
	return j.run(ctx, driver.Step{Walk: true}, text, args, scan)
}

func (j *jobs) run(ctx context.Context, step driver.Step, text string, args schema.Args, scan func(driver.Rows) error) error {
	return j.runOn(ctx, j.q.searcher(), step, text, args, scan)
}

func (j *jobs) runOn(ctx context.Context, ex driver.Execer, step driver.Step, text string, args schema.Args, scan func(driver.Rows) error) (err error) {
	db := j.q.db
	all := schema.Args{"group": j.l.GroupValue, "now": time.Now().UnixMicro()}
	for name, value := range args {
		all[name] = value
	}
	if step.SQL, step.Args, err = schema.Bind(db.Dialect, text, all); err != nil {
		return err
	}
	step.Rows = func(rows driver.Rows) error {
		for rows.Next() {
			if err := scan(rows); err != nil {
				return err
			}
		}
		return rows.Err()
	}
	if !db.OneWriter {
		return ex.Batch(ctx, []driver.Step{step})
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	rows, err := ex.Query(database.StatementContext(ctx, db), step.SQL, step.Args...) // a batch would take the write lock
	if err != nil {
		return err
	}
	return errors.Join(step.Rows(rows), rows.Close())
}

// inGroup returns the condition that a row t belongs to the queue, whether or not it is processed.
func (j *jobs) inGroup() string {
	if !j.l.Has(schema.RoleGroup) {
		return "1 = 1"
	}
	return fmt.Sprintf("t.%s = %s", j.l.Q(schema.RoleGroup), j.l.In(schema.RoleGroup, ":group"))
}

// statusFields returns the two fields of a row t that [jobs.status] takes.
func (j *jobs) statusFields() string {
	attempt := "1"
	if j.l.Has(schema.RoleAttempt) {
		attempt = j.l.Out(schema.RoleAttempt, "t")
	}
	return stateCondition(j.l) + ", " + attempt
}

// status returns the state of a row with the given next attempt, or "" if it is not one of the jobs.
func (j *jobs) status(s sqlq.State, attempt int64) sqlq.JobState {
	switch {
	case s == sqlq.StateElsewhere, j.dead && s == sqlq.StateCompleted:
		return ""
	case j.dead:
		return sqlq.JobDead
	}
	return liveStatus(s, attempt)
}

// liveStatus is like [jobs.status] for a row of a queue that holds no dead letters.
func liveStatus(s sqlq.State, attempt int64) sqlq.JobState {
	switch {
	case s == sqlq.StateCompleted:
		return sqlq.JobCompleted
	case s == sqlq.StateInFlight:
		return sqlq.JobRunning
	case s == sqlq.StateReady:
		return sqlq.JobReady
	case attempt > 1:
		return sqlq.JobRetrying
	}
	return sqlq.JobScheduled
}

// unknown returns why the table cannot identify the jobs in a state, or "".
func (q *Queue) unknown(s sqlq.JobState, deadLetter string) string {
	t := &q.table
	switch {
	case s == sqlq.JobRunning && schema.LeaseOf(t) == 0:
		return "only a Lease records running jobs; they are listed as ready"
	case (s == sqlq.JobScheduled || s == sqlq.JobRetrying) && t.RetryAfter == "":
		return "the table has no RetryAfter column, so no job waits for a time"
	case s == sqlq.JobRetrying && t.Attempt == "":
		return "the table has no Attempt column; retries are listed as scheduled"
	case s == sqlq.JobCompleted && t.ProcessedAt == "":
		return "completed jobs are not kept, because the table has no ProcessedAt column"
	case s == sqlq.JobDead && deadLetter == "":
		return "no dead-letter queue is named"
	}
	return ""
}

// Job returns a job of the queue, or else of its dead-letter queue.
func (q *Queue) Job(ctx context.Context, id, deadLetter string) (sqlq.Job, error) {
	job, err := q.job(ctx, id, "")
	if !errors.Is(err, sqlq.ErrNotFound) || deadLetter == "" {
		return job, err
	}
	letter, letterErr := q.job(ctx, id, deadLetter)
	if errors.Is(letterErr, sqlq.ErrNotFound) {
		return job, err // it may name the job's queue
	}
	return letter, letterErr
}

func (q *Queue) job(ctx context.Context, id, deadLetter string) (sqlq.Job, error) {
	j, err := q.jobs(ctx, deadLetter)
	if err != nil {
		return sqlq.Job{}, err
	}
	found, err := j.byIDs(ctx, j.l.ParseIDs([]string{id}), extent{})
	if err == nil && len(found) == 0 {
		err = j.notFound(ctx, q.db.DB, id)
	}
	if err != nil {
		return sqlq.Job{}, j.failed(fmt.Sprintf("job %q", id), err)
	}
	return found[0], nil
}

// extent is how much of a job is read, as in [sqlq.JobQuery]. The zero value reads all of it.
type extent struct {
	preview int
	record  bool
}

func extentOf(query sqlq.JobQuery) extent { return extent{query.Preview, query.Record} }

// byIDs returns the jobs with the ids, in order, omitting those that are gone.
func (j *jobs) byIDs(ctx context.Context, ids []any, read extent) ([]sqlq.Job, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	preview := read.preview
	if preview <= 0 {
		preview = math.MaxInt
	}
	l := j.l
	d := j.q.db.Dialect
	prefix, size := l.PayloadPrefix(preview)
	unique := "NULL"
	if l.Has(schema.RoleUnique) {
		unique = l.Out(schema.RoleUnique, "t")
	}
	fields := append(l.FieldsWith("t", map[schema.Role]string{schema.RolePayload: prefix}), j.details+recordFields(l, read.preview > 0 && !read.record), size, unique)
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", strings.Join(fields, ", "), l.Ref(), l.Among("t"))
	var all []sqlq.Job
	err := j.run(ctx, driver.Step{ByID: true}, text, schema.Args{"among": d.List(ids)}, func(rows driver.Rows) (err error) {
		var job sqlq.Job
		var unique sql.NullString
		scan := schema.NewScanner(l)
		if job.Info, err = j.info(rows, scan, &job.Size, &unique); err != nil {
			return err
		}
		job.Status = j.status(job.State, scan.Attempt)
		job.UniqueKey = unique.String
		// Some completed rows have their time of completion in place of the expiry.
		if expires := timeOf(schema.ExpiryBeforeCompletion(scan.Expires)); !j.dead && !expires.Equal(job.Processed) {
			job.Expires = expires
		}
		job.Message.Body = job.Message.Body[:min(preview, len(job.Message.Body))] // SQL may count characters
		if job.Status != "" {
			all = append(all, job)
		}
		return nil
	})
	at := make(map[string]int, len(ids))
	for i, id := range ids {
		at[schema.IDText(id)] = i
	}
	slices.SortFunc(all, func(a, b sqlq.Job) int { return at[a.ID] - at[b.ID] })
	return all, err
}

// keepsPositions reports whether delayed jobs may wait in place, among the rows that are due.
func (j *jobs) keepsPositions() bool {
	return j.q.table.FIFO && j.l.Has(schema.RoleRetryAfter) && schema.CanMark(j.l)
}
