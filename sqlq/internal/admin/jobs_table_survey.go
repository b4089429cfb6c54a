package admin

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the groups of a table, and counts their unfinished rows. It reads a small group whole.
// Of a large one it reads the first rows, unless an action depends on the others.

// smallGroup is the size of the largest small group.
const smallGroup = 1000

// everyRow is the limit of a read that has none.
const everyRow = math.MaxInt

// survey is what one call has read about the groups of a table.
type survey struct {
	*jobs // its layout is tableSQL.flat
	*tableSQL
	filter  action.Filter
	maxRows int

	names   []string              // of the groups, sorted
	classes map[string][]rowClass // of the unfinished rows that were read
	partial map[string]bool       // the groups that may have unread rows
}

// rowClass is the unfinished rows of a group that are alike.
type rowClass struct {
	state, attempt, inPeriod int64
	set                      action.Rows
	n                        int
}

// Survey implements [action.Reader].
func (t TableJobs) Survey(ctx context.Context, f action.Filter) (groups []action.Group, err error) {
	s, err := t.newSurvey(ctx, f)
	if err != nil {
		return nil, err
	}
	const what = "listing the groups of the table"
	err = s.failed(what, s.readGroups(ctx, 0))
	if errors.As(err, new(*settle.ConfigError)) && s.flat.Has(schema.RoleCause) {
		s.flat.Cause = "" // an account that only monitors may not read it
		err = s.failed(what, s.readGroups(ctx, 0))
	}
	for _, name := range s.names {
		groups = append(groups, s.filter.Group(name, s.found(name)))
	}
	return groups, err
}

func (t TableJobs) newSurvey(ctx context.Context, f action.Filter) (*survey, error) {
	q := t.Queue
	m, err := q.messages(ctx, q.reader(), "")
	switch {
	case err != nil:
		return nil, err
	case !m.l.Has(schema.RoleGroup):
		return nil, fmt.Errorf("%s: the table has no Group column, so it has only one queue: %w", q.name, errors.ErrUnsupported)
	case !m.l.Has(schema.RoleRetryAfter) && (!f.Since.IsZero() || !f.Until.IsZero()):
		return nil, fmt.Errorf("%s: cannot filter by time, because the table has no RetryAfter column: %w", q.name, errors.ErrUnsupported)
	}
	l := *m.l
	if l.Index, err = q.db.Dialect.Index(ctx, q.reader(), &l); err != nil {
		return nil, m.failed("reading the table's indexes", err)
	}
	f.HasRecord = l.Has(schema.RoleFinalState) // the table may predate its description
	s := &survey{tableSQL: newTableSQL(&l, f), filter: f, maxRows: cmp.Or(t.MaxRows, maxDepth)}
	s.jobs = q.jobsIn(s.flat, f.State)
	s.classes = make(map[string][]rowClass)
	s.partial = make(map[string]bool)
	return s, nil
}

// jobsIn returns the rows of a layout, as dead letters if that is the state.
func (q *Queue) jobsIn(l *schema.Layout, state sqlq.JobState) *jobs {
	return &jobs{messages: &messages{q: q, l: l, dead: state == sqlq.JobDead, details: detailFields(l)}, l: l}
}

// readGroups finds the groups, and reads the rows of those that the filter's patterns select. The large ones
// share a budget of rows, but each gets at least smallGroup.
func (s *survey) readGroups(ctx context.Context, budget int) error {
	if err := s.findGroups(ctx); err != nil {
		return err
	}
	selected := slices.DeleteFunc(slices.Clone(s.names), func(group string) bool {
		return !s.filter.Selects(group) && !s.filter.SelectsDeadLettersIn(group)
	})
	return s.readClasses(ctx, selected, max(budget/max(len(s.partial), 1), smallGroup))
}

// readRest finishes reading the large groups in which a set of rows that the filter covers or skips may still
// be found.
func (s *survey) readRest(ctx context.Context) error {
	state := s.filter.State
	unsure := slices.DeleteFunc(slices.Clone(s.names), func(group string) bool {
		scope := s.filter.Scope(group, state)
		isMissing := func(rows action.Rows) bool { return rows != action.NoRows && !s.has(group, rows, state) }
		return !s.partial[group] || !isMissing(scope.Covered) && !isMissing(scope.Skipped)
	})
	return s.readClasses(ctx, unsure, everyRow)
}

// findGroups sets s.names, and adds the large groups to s.partial.
func (s *survey) findGroups(ctx context.Context) error {
	return s.query(ctx, s.listGroups(smallGroup), nil, func(rows driver.Rows) error {
		var group string
		var isLarge sql.NullInt64
		if err := rows.Scan(&group, &isLarge); err != nil || group == "" {
			return err
		}
		s.add(group)
		if isLarge.Valid {
			s.partial[group] = true
		}
		return nil
	})
}

func (s *survey) add(group string) {
	if i, found := slices.BinarySearch(s.names, group); !found {
		s.names = slices.Insert(s.names, i, group)
	}
}

// readClasses reads the unfinished rows of some groups, up to limit of each large one. After an error,
// nothing has changed.
func (s *survey) readClasses(ctx context.Context, groups []string, limit int) error {
	if len(groups) == 0 {
		return nil
	}
	found := make(map[string][]rowClass)
	read := make(map[string]int)
	err := s.query(ctx, s.classQuery(groups, limit), s.args, func(rows driver.Rows) error {
		var group string
		var hold, set int64
		var c rowClass
		err := rows.Scan(&group, &c.state, &c.attempt, &hold, &set, &c.inPeriod, &c.n)
		c.set = action.Rows(set)
		read[group] += c.n
		if hold == 0 || !IsInternalName(group) {
			found[group] = append(found[group], c)
		}
		return err
	})
	if err != nil {
		return err
	}
	for _, group := range slices.AppendSeq(slices.Clone(groups), maps.Keys(found)) { // a collation may allow other spellings
		s.add(group)
		s.classes[group] = found[group]
		if read[group] < limit || len(found[group]) == 0 {
			delete(s.partial, group)
		}
	}
	return nil
}

func (s *survey) classQuery(groups []string, limit int) string {
	const columns = "c.settle_group, c.settle_state, c.settle_attempt, c.settle_hold, c.settle_mark, c.settle_period"
	hold := "0"
	if slices.ContainsFunc(groups, IsInternalName) { // an account that only monitors may not read the payload
		hold = s.looksLikeHold()
	}
	fields := fmt.Sprintf("%s AS settle_group, %s AS settle_state, %s AS settle_attempt, %s AS settle_hold, %s AS settle_mark, "+
		"CASE WHEN %s THEN 1 ELSE 0 END AS settle_period",
		s.grouped.Out(schema.RoleGroup, "t"), stateCondition(s.flat), s.firstOrRetry(), hold, s.rowSet(), s.inPeriod(s.due()))
	queries := s.firstRows(fields, groups, limit, false)
	for i, rows := range queries {
		queries[i] = fmt.Sprintf("SELECT %s, COUNT(*) AS settle_n FROM (%s) AS c GROUP BY %[1]s", columns, rows)
	}
	return unionOf(queries)
}

// firstRows returns queries for fields of the unfinished rows of some groups: all rows of the small ones,
// and the first or last of each large one.
func (s *survey) firstRows(fields string, groups []string, limit int, last bool) (queries []string) {
	var whole []string
	for _, group := range groups {
		if s.partial[group] && limit != everyRow {
			queries = append(queries, s.head(fields, group, limit, last))
		} else {
			whole = append(whole, group)
		}
	}
	if len(whole) > 0 {
		queries = append(queries, s.unfinished(fields, whole...))
	}
	return queries
}

// found returns the sets of a group of which a row was read.
func (s *survey) found(group string) (rows action.Rows) {
	for _, c := range s.classes[group] {
		rows |= c.set
	}
	return rows
}

// has reports whether a row of a group was read that is in a set. Any group may have completed jobs.
func (s *survey) has(group string, rows action.Rows, state sqlq.JobState) bool {
	return rows&s.found(group) != action.NoRows || rows != action.NoRows && state == sqlq.JobCompleted
}

// covered returns the groups that the filter covers in a state, each with the Rows that it covers.
func (s *survey) covered(state sqlq.JobState) (groups []action.Group) {
	for _, name := range s.names {
		if rows := s.filter.Scope(name, state).Covered; s.has(name, rows, state) {
			groups = append(groups, action.Group{Name: name, Rows: rows})
		}
	}
	return groups
}

// skipped returns the groups in which the filter leaves out rows.
func (s *survey) skipped() (all []action.Skip) {
	for _, name := range s.names {
		isInternal := IsInternalName(name) && s.found(name) == action.NoRows
		if scope := s.filter.Scope(name, s.filter.State); s.has(name, scope.Skipped, s.filter.State) && !isInternal {
			all = append(all, action.Skip{Group: name, Reason: scope.Reason})
		}
	}
	return all
}

// wanted returns the covered groups that may have jobs in the filter's state.
func (s *survey) wanted() []action.Group {
	state := s.filter.State
	return slices.DeleteFunc(s.covered(state), func(g action.Group) bool {
		return state != sqlq.JobCompleted && !s.partial[g.Name] && s.rowsIn(g, state) == 0
	})
}

// rowsIn counts the covered rows of a group that were read, have a state, and are within the period.
func (s *survey) rowsIn(g action.Group, state sqlq.JobState) (n int) {
	for _, c := range s.classes[g.Name] {
		hasState := state == sqlq.JobDead || state.Includes(liveStatus(sqlq.State(c.state), c.attempt))
		if c.inPeriod != 0 && c.set&g.Rows != action.NoRows && hasState {
			n += c.n
		}
	}
	return n
}

// queueOf returns the queue that the selected rows of a group belong to.
func (s *survey) queueOf(group string) string {
	if s.dead {
		return s.filter.QueueOf(group)
	}
	return group
}

func namesOf(groups []action.Group) (names []string) {
	for _, g := range groups {
		names = append(names, g.Name)
	}
	return names
}
