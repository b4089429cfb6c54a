package admin

import (
	"context"
	"database/sql"
	"fmt"
	"slices"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file counts the jobs of a queue.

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
		dead, err := q.jobs(ctx, deadLetter)
		if err != nil {
			return nil, err
		}
		all := []*stream{{table: q.db.Dialect.Walked(dead.l), where: dead.l.Mine("t")}}
		if err := dead.count(ctx, all, of(sqlq.JobDead), nil, ""); err != nil {
			return nil, dead.failed("counting dead letters", err)
		}
	}
	if completed := of(sqlq.JobCompleted); completed.Unknown == "" { // last, because it is the slowest count
		if err := j.countCompleted(ctx, completed); err != nil {
			return nil, j.failed("counting jobs", err)
		}
	}
	return counts, nil
}

// countLive counts the jobs in every known state except completed and dead.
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
	}{{sqlq.JobReady, sqlq.JobRunning, running}, {sqlq.JobScheduled, sqlq.JobRetrying, retrying}} {
		if of(pair.state).Unknown != "" {
			continue
		}
		if err := j.count(ctx, j.streams(pair.state, levels), of(pair.state), of(pair.part), pair.condition); err != nil {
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
		of(state).AtLeast = of(state).AtLeast || waiting.AtLeast
		of(sqlq.JobRunning).N = max(0, of(sqlq.JobRunning).N-waiting.N)
	}
	return nil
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
		counts, complete, err := j.countStream(ctx, s, field, condition != "", limit)
		if err != nil {
			return err
		}
		n := counts.Total()
		meeting := counts[matchingRows]
		rest.N += n
		rest.AtLeast = rest.AtLeast || n == limit || !complete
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
func (j *jobs) countStream(ctx context.Context, s *stream, field string, sorted bool, limit int) (counts countcache.Counts, complete bool, err error) {
	selection, args := s.selection(j.l, field+" AS settle_n", 0, nil, sorted)
	query := func(ctx context.Context, limit int) (countcache.Counts, error) {
		var n, matching int
		text := "SELECT COUNT(*), COUNT(c.settle_n) FROM (" + j.q.db.Dialect.First(selection, limit) + ") AS c"
		err := j.query(ctx, text, args, func(rows driver.Rows) error { return rows.Scan(&n, &matching) })
		return countcache.Counts{matchingRows: matching, otherRows: n - matching}, err
	}
	if limit < maxDepth {
		counts, err = query(ctx, limit)
		return counts, true, err
	}
	return j.q.countRows(ctx, countKey(selection, j.l.GroupValue, s.level), query)
}

// countCompleted counts the completed jobs, by final state if the table has the record.
func (j *jobs) countCompleted(ctx context.Context, c *sqlq.JobCount) error {
	streams := j.streams(sqlq.JobCompleted, nil)
	if !j.l.Has(schema.RoleFinalState) {
		return j.count(ctx, streams, c, nil, "")
	}
	s := streams[0]
	selection, args := s.selection(j.l, "t."+j.l.Q(schema.RoleFinalState)+" AS settle_state", 0, nil, true)
	counts, complete, err := j.q.countRows(ctx, countKey(selection, j.l.GroupValue, s.level), func(ctx context.Context, limit int) (countcache.Counts, error) {
		counts := make(countcache.Counts)
		text := fmt.Sprintf("SELECT c.settle_state, COUNT(*) FROM (%s) AS c GROUP BY c.settle_state", j.q.db.Dialect.First(selection, limit))
		err := j.query(ctx, text, args, func(rows driver.Rows) error {
			var state sql.NullString
			var n int
			err := rows.Scan(&state, &n)
			counts[state.String] += n
			return err
		})
		return counts, err
	})
	c.N = counts.Total()
	c.AtLeast = c.N >= maxDepth || !complete
	c.Succeeded = counts[string(sqlq.FinalSucceeded)]
	c.Dropped = counts[string(sqlq.FinalDropped)]
	c.Cancelled = counts[string(sqlq.FinalCancelled)]
	c.Expired = counts[string(sqlq.FinalExpired)]
	return err
}

var _ action.BacklogCounter = TableJobs{}

// CountBacklog implements [action.BacklogCounter].
func (t TableJobs) CountBacklog(ctx context.Context, withDelayed bool) (n int, complete bool, err error) {
	q := t.Queue
	key := fmt.Sprintf("backlog %q %q %q %t", q.table.Schema, q.table.Name, q.table.GroupValue, withDelayed)
	return q.countAllRows(ctx, key, func(ctx context.Context) (int, error) {
		j, err := q.jobs(ctx, "")
		if err != nil {
			return 0, err
		}
		n, err := j.countIndexed(ctx, withDelayed)
		return n, j.failed("counting the backlog", err)
	})
}

// countIndexed counts the due rows without a limit. Its queries use only columns of the claim index.
func (j *jobs) countIndexed(ctx context.Context, withDelayed bool) (total int, err error) {
	levels, err := j.levels(ctx)
	if err != nil {
		return 0, err
	}
	streams := j.streams(sqlq.JobReady, levels)
	if withDelayed && j.l.Has(schema.RoleRetryAfter) {
		streams = append(streams, j.streams(sqlq.JobScheduled, levels)...)
	}
	for _, s := range streams {
		var n int
		text, args := s.selection(j.l, "COUNT(*)", 0, nil, false)
		if err := j.query(ctx, text, args, func(rows driver.Rows) error { return rows.Scan(&n) }); err != nil {
			return 0, err
		}
		total += n
	}
	return total, nil
}
