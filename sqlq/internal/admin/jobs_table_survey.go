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
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the groups of a table, and classifies them by their rows. It reads a small group whole.
// Of a large one it reads the first rows, unless an action depends on the others.

// sampledRows is the size of the largest small group.
const sampledRows = 1000

// everyRow is the limit of a read that has none.
const everyRow = math.MaxInt

// survey is what one call has read about the groups of a table.
type survey struct {
	*jobs // its layout is tableSQL.flat
	*tableSQL
	filter  tablejobs.Filter
	maxRows int
	// readsEveryRow reports that no group is classified by its first rows alone.
	readsEveryRow bool

	signs   map[string]tablejobs.Signs
	classes map[string][]rowClass // of the unfinished rows that were read
	partial map[string]bool       // the groups that may have unread rows
	groups  []tablejobs.Group
}

// rowClass is the unfinished rows of a group that are alike.
type rowClass struct {
	state, attempt, mark, inPeriod int64
	n                              int
}

// status returns the state in which the rows are listed.
func (c rowClass) status(g tablejobs.Group) sqlq.JobState {
	if g.Kind == tablejobs.KindDead || g.Mixed && c.mark == markedDead {
		return sqlq.JobDead
	}
	return liveStatus(sqlq.State(c.state), c.attempt)
}

var _ tablejobs.Surveyor = TableJobs{}

// Survey implements [tablejobs.Surveyor].
func (t TableJobs) Survey(ctx context.Context, f tablejobs.Filter) ([]tablejobs.Group, error) {
	s, err := t.newSurvey(ctx, f)
	if err != nil {
		return nil, err
	}
	const what = "listing the groups of the table"
	err = s.failed(what, s.classify(ctx, 0))
	if errors.As(err, new(*settle.ConfigError)) && f.Purpose == tablejobs.Listing && s.flat.Has(schema.RoleCause) {
		s.flat.Cause = "" // an account that only monitors may not read it
		err = s.failed(what, s.classify(ctx, 0))
	}
	return s.groups, err
}

// HoldsDeadLetters implements [tablejobs.Reader].
func (t TableJobs) HoldsDeadLetters(ctx context.Context, group string) (bool, error) {
	if t.Queue.table.Group == "" {
		return false, nil
	}
	all, err := t.Survey(ctx, tablejobs.Filter{})
	return slices.ContainsFunc(all, func(g tablejobs.Group) bool { return g.Name == group && g.Dead && !g.Live }), err
}

func (t TableJobs) newSurvey(ctx context.Context, f tablejobs.Filter) (*survey, error) {
	q := t.Queue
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
	if l.Index, err = q.db.Dialect.Index(ctx, q.db.DB, &l); err != nil {
		return nil, m.failed("reading the table's indexes", err)
	}
	s := &survey{tableSQL: newTableSQL(&l, f), filter: f, maxRows: cmp.Or(t.MaxRows, maxDepth), readsEveryRow: f.Purpose != tablejobs.Listing}
	s.jobs = q.jobsIn(s.flat, f.State)
	s.signs = make(map[string]tablejobs.Signs)
	s.classes = make(map[string][]rowClass)
	s.partial = make(map[string]bool)
	return s, nil
}

// jobsIn returns the rows of a layout, as dead letters if that is the state.
func (q *Queue) jobsIn(l *schema.Layout, state sqlq.JobState) *jobs {
	return &jobs{messages: &messages{q: q, l: l, dead: state == sqlq.JobDead, details: detailFields(l)}, l: l}
}

// classify sets s.groups. It reads the rows of those that the filter's patterns may match. The large ones
// share a budget of rows, but each gets at least sampledRows.
func (s *survey) classify(ctx context.Context, budget int) error {
	if err := s.findGroups(ctx); err != nil {
		return err
	}
	matched := slices.DeleteFunc(slices.Sorted(maps.Keys(s.signs)), func(group string) bool { return !s.filter.MayMatch(group) })
	if err := s.findCompleted(ctx, matched); err != nil {
		return err
	}
	s.groups = s.filter.Classify(s.signs)
	err := s.readClasses(ctx, matched, max(budget/max(len(s.partial), 1), sampledRows))
	if err != nil || !s.readsEveryRow {
		return err
	}
	unsure := slices.DeleteFunc(matched, func(group string) bool { return !s.partial[group] || !s.filter.NeedsRows(group, s.signs) })
	return s.readClasses(ctx, unsure, everyRow)
}

// findGroups adds every group to s.signs, and the large ones to s.partial.
func (s *survey) findGroups(ctx context.Context) error {
	return s.query(ctx, s.listGroups(sampledRows), nil, func(rows driver.Rows) error {
		var group string
		var isLarge sql.NullInt64
		if err := rows.Scan(&group, &isLarge); err != nil || group == "" {
			return err
		}
		s.signs[group] = tablejobs.Signs{}
		if isLarge.Valid {
			s.partial[group] = true
		}
		return nil
	})
}

// findCompleted sets Signs.Completed where it matters.
func (s *survey) findCompleted(ctx context.Context, among []string) error {
	if !s.flat.Has(schema.RoleProcessedAt) {
		return nil
	}
	var groups, queries []string
	processed := s.column(schema.RoleProcessedAt)
	for _, group := range among {
		if s.filter.NeedsCompleted(group, s.signs) {
			query := fmt.Sprintf("SELECT %d AS settle_n FROM %s AS t WHERE %s AND %s IS NOT NULL ORDER BY %[4]s DESC", len(groups), s.flat.Ref(), s.inGroups(group), processed)
			queries = append(queries, s.d.First(query, 1))
			groups = append(groups, group)
		}
	}
	if len(groups) == 0 {
		return nil
	}
	return s.query(ctx, unionOf(queries), s.args, func(rows driver.Rows) error {
		var i int
		err := rows.Scan(&i)
		s.signs[groups[i]] = tablejobs.Signs{Completed: true}
		return err
	})
}

// readClasses reads the unfinished rows of some groups, up to limit of each large one, and classifies all
// groups again. It ignores the period, which must not change what a group counts as. After an error,
// nothing has changed.
func (s *survey) readClasses(ctx context.Context, groups []string, limit int) error {
	if len(groups) == 0 {
		return nil
	}
	found := make(map[string][]rowClass)
	read := make(map[string]int)
	err := s.query(ctx, s.classQuery(groups, limit), s.args, func(rows driver.Rows) error {
		var group string
		var hold int64
		var c rowClass
		err := rows.Scan(&group, &c.state, &c.attempt, &hold, &c.mark, &c.inPeriod, &c.n)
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
		s.classes[group] = found[group]
		if read[group] < limit || len(found[group]) == 0 {
			delete(s.partial, group)
		}
		signs := tablejobs.Signs{Unfinished: len(found[group]) > 0, Completed: s.signs[group].Completed}
		for _, c := range found[group] {
			signs.Live = signs.Live || c.mark == markedLive
			signs.Dead = signs.Dead || c.mark == markedDead
			signs.Unmarked = signs.Unmarked || c.mark == unmarked
		}
		s.signs[group] = signs
	}
	s.groups = s.filter.Classify(s.signs)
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
		s.grouped.Out(schema.RoleGroup, "t"), stateCondition(s.flat), s.firstOrRetry(), hold, rowMark(s.flat), s.inPeriod(s.due()))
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

// inScope returns the groups that have a scope for a state.
func (s *survey) inScope(state sqlq.JobState, scope tablejobs.Scope) []tablejobs.Group {
	return slices.DeleteFunc(slices.Clone(s.groups), func(g tablejobs.Group) bool { return s.filter.Scope(g, state) != scope })
}

// wanted returns the covered groups that may have jobs in the filter's state.
func (s *survey) wanted() []tablejobs.Group {
	state := s.filter.State
	return slices.DeleteFunc(s.inScope(state, tablejobs.Covered), func(g tablejobs.Group) bool {
		return state != sqlq.JobCompleted && !s.partial[g.Name] && s.rowsIn(g, state) == 0
	})
}

// rowsIn counts the rows of a group that were read, have a state, and are within the period.
func (s *survey) rowsIn(g tablejobs.Group, state sqlq.JobState) (n int) {
	for _, c := range s.classes[g.Name] {
		if c.inPeriod != 0 && state.Includes(c.status(g)) {
			n += c.n
		}
	}
	return n
}

// queueOf returns the queue that the selected rows of a group belong to.
func (s *survey) queueOf(group string) string {
	i, ok := slices.BinarySearchFunc(s.groups, group, func(g tablejobs.Group, name string) int { return cmp.Compare(g.Name, name) })
	if s.dead || ok && s.groups[i].Kind == tablejobs.KindDead {
		return s.filter.QueueOf(group)
	}
	return group
}

func namesOf(groups []tablejobs.Group) (names []string) {
	for _, g := range groups {
		names = append(names, g.Name)
	}
	return names
}
