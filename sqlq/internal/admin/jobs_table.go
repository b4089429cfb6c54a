package admin

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/search"
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file lists the jobs of all queues of a table. One statement counts the unfinished rows by group and
// state. The search of jobs_search.go then reads the groups that have the wanted state as one stream.

// maxSorted is the most jobs of a state that are found by index and sorted. More are found sooner by
// walking the primary key.
const maxSorted = 20_000

// TableJobs implements [tablejobs.Reader] for the table of a queue.
type TableJobs struct{ Queue *Queue }

// tableSearch is one scan for the jobs that match a filter in any group.
type tableSearch struct {
	*jobSearch                // its layout has no Group column, so that no row is in another queue
	grouped    *schema.Layout // the layout with the Group column
	bounds     tablejobs.Filter
	args       schema.Args // of the conditions

	counts  []sqlq.JobCount
	skipped []string
	// groups has the groups with unfinished jobs in the wanted state. The value reports that only the
	// marked rows of the group are dead letters.
	groups map[string]bool
}

// Page implements [tablejobs.Reader].
func (t TableJobs) Page(ctx context.Context, f tablejobs.Filter, after string, limit, preview int) (page tablejobs.Page, err error) {
	s, err := t.newSearch(ctx, f, after)
	if err != nil {
		return page, err
	}
	page, err = s.page(ctx, limit, preview)
	return page, s.failed(fmt.Sprintf("listing the %s jobs of all queues", f.State), err)
}

// Select implements [tablejobs.Reader].
func (t TableJobs) Select(ctx context.Context, f tablejobs.Filter) (parts []tablejobs.Part, err error) {
	s, err := t.newSearch(ctx, f, "")
	if err != nil {
		return nil, err
	}
	found, err := s.find(ctx, math.MaxInt)
	if err != nil {
		return nil, s.failed(fmt.Sprintf("selecting the %s jobs of all queues", f.State), err)
	}
	byGroup := make(map[string]tablejobs.Part)
	for _, row := range slices.Backward(found) { // copies of the jobs keep their order
		part := byGroup[row.group]
		part.IDs = append(part.IDs, schema.IDText(row.id))
		if failed := timeOf(row.due); failed.After(part.Latest) {
			part.Latest = failed
		}
		byGroup[row.group] = part
	}
	for _, group := range slices.Sorted(maps.Keys(byGroup)) {
		part := byGroup[group]
		part.Group = group
		part.Queue = s.queueOf(group)
		parts = append(parts, part)
	}
	return parts, nil
}

func (t TableJobs) newSearch(ctx context.Context, f tablejobs.Filter, after string) (*tableSearch, error) {
	q := t.Queue
	f.DeadLetter = "any" // every dead-letter group is listed
	if err := q.checkState(f.JobFilter); err != nil {
		return nil, err
	}
	m, err := q.messages(ctx, q.db.DB, "")
	switch {
	case err != nil:
		return nil, err
	case !m.l.Has(schema.RoleGroup):
		return nil, fmt.Errorf("%s: the table has no Group column, so it has only one queue: %w", q.name, errors.ErrUnsupported)
	case !m.l.Has(schema.RoleRetryAfter) && (!f.Since.IsZero() || !f.Until.IsZero()):
		return nil, fmt.Errorf("%s: cannot filter by time, because the table has no RetryAfter column: %w", q.name, errors.ErrUnsupported)
	}
	l := *m.l
	l.Group = ""
	all := &messages{q: q, l: &l, dead: f.State == sqlq.JobDead, details: detailFields(&l)}
	s := &tableSearch{grouped: m.l, bounds: f, groups: make(map[string]bool)}
	if s.jobSearch, err = (&jobs{messages: all, l: &l}).newSearch(f.JobFilter); err != nil {
		return nil, err
	}
	s.args = schema.Args{"since": max(f.Since.UnixMicro(), 1), "until": int64(math.MaxInt64)} // NULL is read as negative
	if !f.Until.IsZero() {
		s.args["until"] = f.Until.Add(time.Microsecond - 1).UnixMicro()
	}
	rows := &stream{table: l.Ref() + " AS t", keys: []sortKey{{role: schema.RoleID, descending: true}}, args: s.args, group: m.l.Out(schema.RoleGroup, "t")}
	if after != "" {
		rows.After = []string{after}
	}
	if _, err := rows.values(&l); err != nil {
		return nil, schema.ConfigError(q.name, "After", "it is not a position in this list", "start at the first page")
	}
	s.streams = []*stream{rows}
	return s, nil
}

func (s *tableSearch) page(ctx context.Context, limit, preview int) (page tablejobs.Page, err error) {
	if page.AsOf, err = s.asOf(ctx); err != nil {
		return page, err
	}
	matches, err := s.find(ctx, limit)
	if err != nil {
		return page, err
	}
	var ids []any
	groups := make(map[string]string)
	for _, row := range matches {
		ids = append(ids, row.id)
		groups[schema.IDText(row.id)] = row.group
	}
	found, err := s.byIDs(ctx, ids, preview)
	if err != nil {
		return page, err
	}
	for _, job := range found {
		if job.Status == s.filter.State { // it may have changed since
			job.Group = groups[job.ID]
			page.Jobs = append(page.Jobs, tablejobs.Job{Job: job, Queue: s.queueOf(job.Group)})
		}
	}
	if rows := s.streams[0]; !rows.Done {
		page.Next = rows.After[0]
	}
	page.Counts = s.counts
	page.Skipped = s.skipped
	page.Stopped = s.stopped
	return page, nil
}

// tableMatch is a row that matches the filter.
type tableMatch struct {
	id    any
	group string
	due   int64 // read only for dead letters
}

// find returns up to n matching rows. Unless n is math.MaxInt, it also has a time limit.
func (s *tableSearch) find(ctx context.Context, n int) (all []tableMatch, err error) {
	if err := s.countAll(ctx); err != nil {
		return nil, err
	}
	rows := s.streams[0]
	total := s.countOf(s.filter.State).N
	rows.Done = total == 0
	rows.where = s.inState()
	rows.sortInMemory = total <= maxSorted
	if n < math.MaxInt {
		s.deadline = time.Now().Add(search.DefaultTimeout)
	}
	for len(all) < n {
		found, err := s.advance(ctx, rows, true)
		if err != nil || !found {
			return all, err
		}
		row := rows.rows[0]
		all = append(all, tableMatch{row.ID, row.group.String, row.Due})
		s.consume(rows)
	}
	_, err = s.advance(ctx, rows, false) // avoids an empty last page
	return all, err
}

// queueOf returns the queue that the selected rows of a group belong to.
func (s *tableSearch) queueOf(group string) string {
	if s.dead || s.bounds.Kind(group, false) == tablejobs.KindDead {
		return s.bounds.QueueOf(group)
	}
	return group
}

func (s *tableSearch) countOf(state sqlq.JobState) *sqlq.JobCount {
	return &s.counts[slices.Index(sqlq.JobStates(), state)]
}

// countAll sets s.counts, s.groups and s.skipped.
func (s *tableSearch) countAll(ctx context.Context) error {
	for _, state := range sqlq.JobStates() {
		s.counts = append(s.counts, sqlq.JobCount{State: state, Unknown: s.q.unknown(state, s.filter.DeadLetter)})
	}
	if len(s.bounds.IDs) > 0 {
		ids := s.l.ParseIDs(s.bounds.IDs)
		if len(ids) == 0 {
			return nil
		}
		s.args["among"] = s.q.db.Dialect.List(ids)
	}
	if err := s.countUnfinished(ctx); err != nil || !s.l.Has(schema.RoleProcessedAt) {
		return err
	}
	completed := s.countOf(sqlq.JobCompleted)
	first := s.q.db.Dialect.First(fmt.Sprintf("SELECT 1 AS settle_n FROM %s AS t WHERE %s", s.l.Ref(), s.completed()), maxDepth)
	err := s.query(ctx, "SELECT COUNT(*) FROM ("+first+") AS c", s.args, func(rows driver.Rows) error { return rows.Scan(&completed.N) })
	completed.AtLeast = completed.N == maxDepth
	return err
}

// rowClass is the unfinished rows of a group that are alike.
type rowClass struct {
	state, attempt, mark, inPeriod int64
	n                              int
}

// readClasses returns the unfinished rows by group. It ignores the period, which must not change what a
// group counts as.
func (s *tableSearch) readClasses(ctx context.Context) (map[string][]rowClass, error) {
	const columns = "c.settle_group, c.settle_state, c.settle_attempt, c.settle_hold, c.settle_mark, c.settle_period"
	text := fmt.Sprintf("SELECT %s, COUNT(*) FROM (SELECT %s AS settle_group, %s AS settle_state, %s AS settle_attempt, %s AS settle_hold, %s AS settle_mark, "+
		"CASE WHEN %s THEN 1 ELSE 0 END AS settle_period FROM %s AS t WHERE %s AND %s) AS c GROUP BY %[1]s",
		columns, s.grouped.Out(schema.RoleGroup, "t"), stateCondition(s.l), s.firstOrRetry(), s.looksLikeHold(), rowMark(s.l),
		s.inPeriod(s.due()), s.l.Ref(), s.l.Mine("t"), s.inScope())
	all := make(map[string][]rowClass)
	err := s.query(ctx, text, s.args, func(rows driver.Rows) error {
		var group sql.NullString
		var hold int64
		var c rowClass
		if err := rows.Scan(&group, &c.state, &c.attempt, &hold, &c.mark, &c.inPeriod, &c.n); err != nil {
			return err
		}
		if hold == 0 || !IsInternalName(group.String) {
			all[group.String] = append(all[group.String], c)
		}
		return nil
	})
	return all, err
}

func (s *tableSearch) countUnfinished(ctx context.Context) error {
	all, err := s.readClasses(ctx)
	if err != nil {
		return err
	}
	for _, group := range slices.Sorted(maps.Keys(all)) {
		marks := make(rowMarks)
		for _, c := range all[group] {
			marks[c.mark] = true
		}
		kind := s.bounds.Kind(group, marks.areDeadLetters())
		if kind == tablejobs.KindUnknown {
			s.skipped = append(s.skipped, group)
			continue
		}
		mixed := kind == tablejobs.KindQueue && marks[markedDead] && !s.bounds.Consumed[group]
		for _, c := range all[group] {
			if c.inPeriod == 0 {
				continue
			}
			status := liveStatus(sqlq.State(c.state), c.attempt)
			if kind == tablejobs.KindDead || mixed && c.mark == markedDead {
				status = sqlq.JobDead
			}
			s.countOf(status).N += c.n
			if status == s.filter.State {
				s.groups[group] = mixed
			}
		}
	}
	return nil
}

// firstOrRetry returns an expression that is 2 if a row t has spent an attempt, and otherwise 1.
func (s *tableSearch) firstOrRetry() string {
	if !s.l.Has(schema.RoleAttempt) {
		return "1"
	}
	return fmt.Sprintf("CASE WHEN t.%s > 1 THEN 2 ELSE 1 END", s.l.Q(schema.RoleAttempt))
}

// looksLikeHold returns an expression that is 1 if a row t may be a [schema.HoldRow], and otherwise 0.
func (s *tableSearch) looksLikeHold() string {
	l := s.l
	if !l.Has(schema.RoleUnique) {
		return "0"
	}
	condition := "t." + l.Q(schema.RoleUnique) + " IS NOT NULL"
	if l.Has(schema.RolePayload) && !l.Column(schema.RolePayload).ReadOnly {
		_, size := l.PayloadPrefix(0)
		condition += fmt.Sprintf(" AND %s = %d", size, len("null"))
	}
	return "CASE WHEN " + condition + " THEN 1 ELSE 0 END"
}

// inState returns the condition that a row t has the wanted state. It requires s.groups.
func (s *tableSearch) inState() string {
	if s.filter.State == sqlq.JobCompleted {
		return s.completed()
	}
	where := fmt.Sprintf("%s AND %s AND %s AND %s", s.l.Mine("t"), s.inScope(), s.inPeriod(s.due()), s.inGroups())
	has := func(state sqlq.State) string { return fmt.Sprintf("%s AND %s = %d", where, stateCondition(s.l), state) }
	switch s.filter.State {
	case sqlq.JobReady:
		return has(sqlq.StateReady)
	case sqlq.JobRunning:
		return has(sqlq.StateInWork)
	case sqlq.JobScheduled:
		return has(sqlq.StateDelayed) + " AND " + s.firstOrRetry() + " = 1"
	case sqlq.JobRetrying:
		return has(sqlq.StateDelayed) + " AND " + s.firstOrRetry() + " = 2"
	}
	return where
}

// inGroups returns the condition that a row t is in s.groups, and is a dead letter only if those are wanted.
func (s *tableSearch) inGroups() string {
	var all, mixed []string
	for i, group := range slices.Sorted(maps.Keys(s.groups)) {
		name := "group" + strconv.Itoa(i)
		s.args[name] = group
		param := s.grouped.In(schema.RoleGroup, ":"+name)
		all = append(all, param)
		if s.groups[group] {
			mixed = append(mixed, param)
		}
	}
	column := "t." + s.grouped.Q(schema.RoleGroup)
	where := fmt.Sprintf("%s IN (%s)", column, strings.Join(all, ", "))
	if len(mixed) == 0 {
		return where
	}
	operator := "<>"
	if s.dead {
		operator = "="
	}
	return fmt.Sprintf("%s AND (%s NOT IN (%s) OR %s %s %d)", where, column, strings.Join(mixed, ", "), rowMark(s.l), operator, markedDead)
}

// due returns when an unfinished row t is due, as a number. It is empty without a RetryAfter column.
func (s *tableSearch) due() (micros string) {
	l := s.l
	if l.Has(schema.RoleRetryAfter) {
		micros = s.micros(schema.RoleRetryAfter)
	}
	if schema.CanMark(l) {
		micros = fmt.Sprintf("CASE WHEN %s THEN %s ELSE %s END", waitsInPlace(l), s.micros(schema.RoleLockedUntil), micros)
	}
	return micros
}

// completed returns the condition that a row t is within the bounds and completed.
func (s *tableSearch) completed() string {
	return fmt.Sprintf("t.%s IS NOT NULL AND %s AND %s", s.l.Q(schema.RoleProcessedAt), s.inScope(), s.inPeriod(s.micros(schema.RoleProcessedAt)))
}

// inScope returns the condition that a row t has a group and one of the filter's IDs.
func (s *tableSearch) inScope() string {
	where := s.grouped.Out(schema.RoleGroup, "t") + " <> ''"
	if len(s.bounds.IDs) > 0 {
		where += " AND " + s.l.Among("t")
	}
	return where
}

// inPeriod returns the condition that a time is within the filter's period.
func (s *tableSearch) inPeriod(micros string) string {
	if s.bounds.Since.IsZero() && s.bounds.Until.IsZero() {
		return "1 = 1"
	}
	return fmt.Sprintf("%s >= :since AND %[1]s < :until", micros)
}

// micros returns a time column of a row t as a number.
func (s *tableSearch) micros(r schema.Role) string {
	return s.q.db.Dialect.Out(schema.RoleRetryAfter, s.l.Column(r), "t."+s.l.Q(r))
}
