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

	"github.com/settlemq/settle/internal/countcache"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads and counts the jobs of a queue for [sqlq.Browser]. jobs_queues.go lists queues,
// jobs_search.go and jobs_scan.go page through a state, and jobs_change.go changes jobs.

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
	m, err := q.messages(ctx, q.db.DB, deadLetter)
	if err != nil {
		return nil, err
	}
	l := *m.l
	j := &jobs{messages: m, l: &l}
	if l.Index, err = q.db.Dialect.Index(ctx, q.db.DB, &l); err != nil {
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

func (j *jobs) run(ctx context.Context, step driver.Step, text string, args schema.Args, scan func(driver.Rows) error) (err error) {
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
		return db.DB.Batch(ctx, []driver.Step{step})
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	rows, err := db.DB.Query(database.StatementContext(ctx, db), step.SQL, step.Args...) // a batch would take the write lock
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
	case s == sqlq.StateElsewhere, j.dead && s == sqlq.StateProcessed:
		return ""
	case j.dead:
		return sqlq.JobDead
	}
	return liveStatus(s, attempt)
}

// liveStatus is like [jobs.status] for a row of a queue that holds no dead letters.
func liveStatus(s sqlq.State, attempt int64) sqlq.JobState {
	switch {
	case s == sqlq.StateProcessed:
		return sqlq.JobCompleted
	case s == sqlq.StateInWork:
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
	found, err := j.byIDs(ctx, j.l.ParseIDs([]string{id}), 0)
	if err == nil && len(found) == 0 {
		err = j.notFound(ctx, q.db.DB, id)
	}
	if err != nil {
		return sqlq.Job{}, j.failed(fmt.Sprintf("job %q", id), err)
	}
	return found[0], nil
}

// byIDs returns the jobs with the ids, in order, omitting those that are gone. A positive preview
// truncates the bodies.
func (j *jobs) byIDs(ctx context.Context, ids []any, preview int) ([]sqlq.Job, error) {
	if len(ids) == 0 {
		return nil, nil
	}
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
	fields := append(l.FieldsWith("t", map[schema.Role]string{schema.RolePayload: prefix}), j.details+recordFields(l, preview < math.MaxInt), size, unique)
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
		if expires := timeOf(schema.ExpiryBeforeCompletion(scan.Expires)); !j.dead && !expires.Equal(job.Processed) { // as bac4fa6 sets it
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

// CountJobs counts the jobs in each state.
func (q *Queue) CountJobs(ctx context.Context, deadLetter string) ([]sqlq.JobCount, error) {
	j, err := q.jobs(ctx, "")
	if err != nil {
		return nil, err
	}
	states := sqlq.JobStates()
	counts := make([]sqlq.JobCount, len(states))
	for i, s := range states {
		counts[i] = sqlq.JobCount{State: s, Unknown: q.unknown(s, deadLetter)}
	}
	of := func(s sqlq.JobState) *sqlq.JobCount { return &counts[slices.Index(states, s)] }
	if err := j.countLive(ctx, of); err != nil {
		return nil, j.failed("counting jobs", err)
	}
	if deadLetter != "" {
		if j, err = q.jobs(ctx, deadLetter); err != nil {
			return nil, err
		}
		all := []*stream{{table: q.db.Dialect.Walked(j.l), where: j.l.Mine("t")}}
		if err := j.count(ctx, all, of(sqlq.JobDead), nil, ""); err != nil {
			return nil, j.failed("counting dead letters", err)
		}
	}
	return counts, nil
}

// countLive counts the jobs in every known state except dead.
func (j *jobs) countLive(ctx context.Context, of func(sqlq.JobState) *sqlq.JobCount) error {
	l := j.l
	levels, err := j.levels(ctx)
	if err != nil {
		return err
	}
	var running, retrying string
	if of(sqlq.JobRunning).Unknown == "" {
		running = fmt.Sprintf("t.%s > %s", l.Q(schema.RoleLockedUntil), j.q.db.Dialect.Now(l.Column(schema.RoleLockedUntil)))
	}
	if of(sqlq.JobRetrying).Unknown == "" {
		retrying = fmt.Sprintf("t.%s > 1", l.Q(schema.RoleAttempt))
	}
	for _, pair := range []struct {
		state, part sqlq.JobState
		condition   string
	}{{sqlq.JobReady, sqlq.JobRunning, running}, {sqlq.JobScheduled, sqlq.JobRetrying, retrying}, {sqlq.JobCompleted, sqlq.JobCompleted, ""}} {
		if of(pair.state).Unknown != "" {
			continue
		}
		if pair.state == sqlq.JobCompleted && l.Has(schema.RoleFinalState) {
			err = j.countByFinalState(ctx, j.streams(pair.state, levels), of(pair.state))
		} else {
			err = j.count(ctx, j.streams(pair.state, levels), of(pair.state), of(pair.part), pair.condition)
		}
		if err != nil {
			return err
		}
	}
	if !j.keepsPositions() {
		return nil
	}
	for state, attempt := range map[sqlq.JobState]string{sqlq.JobScheduled: " <= 1", sqlq.JobRetrying: " > 1"} {
		var due, waiting sqlq.JobCount // the waiting rows were counted as running
		if err := j.count(ctx, j.streams(sqlq.JobReady, levels), &due, &waiting, waitsInPlace(l)+" AND t."+l.Q(schema.RoleAttempt)+attempt); err != nil {
			return err
		}
		of(state).N += waiting.N
		of(sqlq.JobRunning).N = max(0, of(sqlq.JobRunning).N-waiting.N)
	}
	return nil
}

// keepsPositions reports whether delayed jobs may wait in place, among the rows that are due.
func (j *jobs) keepsPositions() bool {
	return j.q.table.FIFO && j.l.Has(schema.RoleRetryAfter) && schema.CanMark(j.l)
}

// minCount is the number of rows that are counted in each stream after maxDepth is reached. Running
// jobs are at the start of every priority.
const minCount = 1000

// count adds the rows of the streams to rest. If condition is not empty, the rows that meet it are
// added to part instead.
func (j *jobs) count(ctx context.Context, streams []*stream, rest, part *sqlq.JobCount, condition string) error {
	field := "1"
	limit := maxDepth
	if condition != "" {
		field = "CASE WHEN " + condition + " THEN 1 END"
	}
	for _, s := range streams {
		counts, err := j.countStream(ctx, s, field, condition != "", limit)
		if err != nil {
			return err
		}
		n := counts.Total()
		meeting := counts[matchingRows]
		rest.N += n
		rest.AtLeast = rest.AtLeast || n == limit
		if condition != "" {
			rest.N -= meeting
			part.N += meeting
			part.AtLeast = rest.AtLeast
		}
		if rest.N >= maxDepth || n == limit {
			limit = minCount
		}
	}
	return nil
}

// countStream counts the first rows of a stream, by whether field is NULL.
func (j *jobs) countStream(ctx context.Context, s *stream, field string, sorted bool, limit int) (countcache.Counts, error) {
	selection, args := s.selection(j.l, field+" AS settle_n", 0, nil, sorted)
	query := func(limit int) (countcache.Counts, error) {
		var n, matching int
		text := "SELECT COUNT(*), COUNT(c.settle_n) FROM (" + j.q.db.Dialect.First(selection, limit) + ") AS c"
		err := j.query(ctx, text, args, func(rows driver.Rows) error { return rows.Scan(&n, &matching) })
		return countcache.Counts{matchingRows: matching, otherRows: n - matching}, err
	}
	if limit < maxDepth {
		return query(limit)
	}
	return j.q.countRows(ctx, countKey(selection, j.l.GroupValue, s.level), query)
}
