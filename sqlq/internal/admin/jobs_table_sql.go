package admin

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the SQL that reads several groups of a table at once.

// tableSQL builds queries for one filter, and collects their parameters.
type tableSQL struct {
	grouped      *schema.Layout // with the Group column and the indexes
	flat         *schema.Layout // without the Group column, so that no row is in another queue
	d            schema.Dialect
	since, until time.Time
	args         schema.Args
	params       map[string]string // the expression for each group that has a parameter
}

func newTableSQL(grouped *schema.Layout, f action.Filter) *tableSQL {
	flat := *grouped
	flat.Group = ""
	s := &tableSQL{grouped: grouped, flat: &flat, d: schema.DialectOf(grouped), since: f.Since, until: f.Until, params: make(map[string]string)}
	s.args = schema.Args{"since": max(f.Since.UnixMicro(), 1), "until": int64(math.MaxInt64)} // NULL is read as negative
	if !f.Until.IsZero() {
		s.args["until"] = f.Until.Add(time.Microsecond - 1).UnixMicro()
	}
	return s
}

func (s *tableSQL) column(r schema.Role) string { return "t." + s.grouped.Q(r) }

// inGroups returns the condition that a row t is in one of the groups, of which there is at least one.
func (s *tableSQL) inGroups(groups ...string) string {
	var params []string
	for _, group := range groups {
		if s.params[group] == "" {
			name := "group" + strconv.Itoa(len(s.params))
			s.args[name] = group
			s.params[group] = s.grouped.In(schema.RoleGroup, ":"+name)
		}
		params = append(params, s.params[group])
	}
	if len(params) == 1 {
		return s.column(schema.RoleGroup) + " = " + params[0]
	}
	return s.column(schema.RoleGroup) + " IN (" + strings.Join(params, ", ") + ")"
}

// listGroups returns a query for each group, and a value that is NULL unless the group has more than
// size unfinished rows.
func (s *tableSQL) listGroups(size int) string {
	l := s.grouped
	group := l.Q(schema.RoleGroup)
	rows := fmt.Sprintf("SELECT 1 FROM %s WHERE t.%s = g.%[2]s AND %s", s.d.Walked(l), group, s.flat.Mine("t"))
	isLarge := fmt.Sprintf("(%s OFFSET %d)", s.d.First(rows, 1), size)
	with := ""
	groups := fmt.Sprintf("SELECT t.%s FROM %s AS t GROUP BY t.%[1]s", group, l.Ref()) // MariaDB cannot skip in the claim index
	if !s.d.SkipsInGroupBy() {
		with, groups = s.recurseGroups()
	}
	return fmt.Sprintf("%sSELECT %s, %s FROM (%s) AS g WHERE g.%s IS NOT NULL", with, l.Out(schema.RoleGroup, "g"), isLarge, groups, group)
}

// recurseGroups returns a query that skips from each group to the next, and its WITH clause.
func (s *tableSQL) recurseGroups() (with, query string) {
	l := s.grouped
	group := l.Q(schema.RoleGroup)
	parts := []string{s.flat.Mine("t")}
	if l.Has(schema.RoleProcessedAt) { // each part has its own index
		parts = append(parts, s.column(schema.RoleProcessedAt)+" IS NOT NULL")
	}
	var tables, selects []string
	for i, part := range parts {
		name := "settle_groups" + strconv.Itoa(i)
		next := func(after string) string {
			return s.d.First(fmt.Sprintf("SELECT t.%s FROM %s AS t WHERE t.%[1]s %[3]s AND %s ORDER BY t.%[1]s", group, l.Ref(), after, part), 1)
		}
		tables = append(tables, fmt.Sprintf("%s (%s) AS (SELECT (%s) UNION ALL SELECT (%s) FROM %[1]s AS p WHERE p.%[2]s IS NOT NULL)",
			name, group, next("IS NOT NULL"), next("> p."+group)))
		selects = append(selects, fmt.Sprintf("SELECT %s FROM %s", group, name))
	}
	return "WITH RECURSIVE " + strings.Join(tables, ", ") + " ", strings.Join(selects, " UNION ")
}

// unfinished returns a query for fields of all unfinished rows t of the groups.
func (s *tableSQL) unfinished(fields string, groups ...string) string {
	return fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %s", fields, s.d.Walked(s.grouped), s.inGroups(groups...), s.flat.Mine("t"))
}

// head is like unfinished for the first rows of one group in the claim index, or for the last.
func (s *tableSQL) head(fields, group string, limit int, last bool) string {
	var order []string
	add := func(r schema.Role, descending bool) {
		if s.grouped.Has(r) && descending {
			order = append(order, s.column(r)+" DESC")
		} else if s.grouped.Has(r) {
			order = append(order, s.column(r))
		}
	}
	add(schema.RolePriority, !last)
	add(schema.RoleRetryAfter, last)
	query := s.unfinished(fields, group)
	if len(order) > 0 {
		query += " ORDER BY " + strings.Join(order, ", ")
	}
	return s.d.First(query, limit)
}

// completed returns a query for fields of the rows t that meet [tableSQL.isCompleted].
func (s *tableSQL) completed(fields string, groups ...string) string {
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", fields, s.grouped.Ref(), s.isCompleted(groups...))
}

// isCompleted returns the condition that a row t of the groups was completed within the period. The period
// also bounds the range of the index, with a margin for the column's precision.
func (s *tableSQL) isCompleted(groups ...string) string {
	c := s.grouped.Column(schema.RoleProcessedAt)
	at := func(param string, margin time.Duration) string {
		return s.d.Later(c, fmt.Sprintf("(%s - %s + %d)", param, s.d.Out(schema.RoleRetryAfter, c, s.d.Now(c)), margin.Microseconds()))
	}
	where := s.inGroups(groups...) + " AND " + s.inState(sqlq.JobCompleted)
	if !s.since.IsZero() && s.since.Before(time.Now()) {
		where += " AND " + s.column(schema.RoleProcessedAt) + " >= " + at(":since", -2*time.Second)
	}
	if !s.until.IsZero() && s.until.Before(time.Now()) {
		where += " AND " + s.column(schema.RoleProcessedAt) + " <= " + at(":until", 2*time.Second)
	}
	return where
}

// maxUnion keeps a union below SQLite's limit of 500 terms.
const maxUnion = 200

// unionOf returns a query for the rows of all queries, which may have their own LIMIT.
func unionOf(queries []string) string {
	var terms []string
	if len(queries) <= maxUnion {
		for _, query := range queries {
			terms = append(terms, "SELECT * FROM ("+query+") AS u")
		}
		return strings.Join(terms, " UNION ALL ")
	}
	for chunk := range slices.Chunk(queries, maxUnion) {
		terms = append(terms, unionOf(chunk))
	}
	return unionOf(terms)
}

// inState returns the condition that a row t is within the period, and has a state if its group is a
// queue. Any unfinished row can be a dead letter.
func (s *tableSQL) inState(state sqlq.JobState) string {
	if state == sqlq.JobCompleted {
		return s.column(schema.RoleProcessedAt) + " IS NOT NULL AND " + s.inPeriod(s.micros(schema.RoleProcessedAt))
	}
	where := s.flat.Mine("t") + " AND " + s.inPeriod(s.due())
	has := func(state sqlq.State) string {
		return fmt.Sprintf("%s AND %s = %d", where, stateCondition(s.flat), state)
	}
	switch state {
	case sqlq.JobReady:
		return has(sqlq.StateReady)
	case sqlq.JobWaiting:
		return fmt.Sprintf("%s AND %s <> %d", where, stateCondition(s.flat), sqlq.StateInFlight)
	case sqlq.JobRunning:
		return has(sqlq.StateInFlight)
	case sqlq.JobScheduled:
		return has(sqlq.StateDelayed) + " AND " + s.firstOrRetry() + " = 1"
	case sqlq.JobRetrying:
		return has(sqlq.StateDelayed) + " AND " + s.firstOrRetry() + " = 2"
	}
	return where
}

// inSets returns the condition that a row t of one of the groups is among that group's Rows. It is empty if
// the groups alone decide that.
func (s *tableSQL) inSets(groups ...action.Group) string {
	var conditions []string
	for _, set := range []action.Rows{action.Marked, action.Unmarked} {
		names := namesOf(slices.DeleteFunc(slices.Clone(groups), func(g action.Group) bool { return g.Rows != set }))
		if len(names) > 0 {
			conditions = append(conditions, fmt.Sprintf("(NOT (%s) OR %s = %d)", s.inGroups(names...), s.rowSet(), set))
		}
	}
	return allOf(conditions...)
}

// rowSet returns an expression for the [action.Rows] of an unfinished row t. A row that is new, delayed or
// in flight is not marked, because a redrive by a process without the job record leaves the final state behind.
func (s *tableSQL) rowSet() string {
	l := s.flat
	if !l.Has(schema.RoleFinalState) {
		return strconv.Itoa(int(action.Unmarked))
	}
	unmarked := append([]string{fmt.Sprintf("COALESCE(%s, '') <> '%s'", s.column(schema.RoleFinalState), sqlq.FinalDead)}, liveConditions(l)...)
	return fmt.Sprintf("CASE WHEN %s THEN %d ELSE %d END", strings.Join(unmarked, " OR "), action.Unmarked, action.Marked)
}

// firstOrRetry returns an expression that is 2 if a row t has spent an attempt, and otherwise 1.
func (s *tableSQL) firstOrRetry() string {
	if !s.flat.Has(schema.RoleAttempt) {
		return "1"
	}
	return fmt.Sprintf("CASE WHEN %s > 1 THEN 2 ELSE 1 END", s.column(schema.RoleAttempt))
}

// looksLikeHold returns an expression that is 1 if a row t may be a [schema.HoldRow], and otherwise 0.
func (s *tableSQL) looksLikeHold() string {
	l := s.flat
	if !l.Has(schema.RoleUnique) {
		return "0"
	}
	condition := s.column(schema.RoleUnique) + " IS NOT NULL"
	if l.Has(schema.RolePayload) && !l.Column(schema.RolePayload).ReadOnly {
		_, size := l.PayloadPrefix(0)
		condition += fmt.Sprintf(" AND %s = %d", size, len("null"))
	}
	return "CASE WHEN " + condition + " THEN 1 ELSE 0 END"
}

// due returns when an unfinished row t is due, as a number. It is empty without a RetryAfter column.
func (s *tableSQL) due() (micros string) {
	l := s.flat
	if l.Has(schema.RoleRetryAfter) {
		micros = s.micros(schema.RoleRetryAfter)
	}
	if schema.CanMark(l) {
		micros = fmt.Sprintf("CASE WHEN %s THEN %s ELSE %s END", waitsInPlace(l), s.micros(schema.RoleLockedUntil), micros)
	}
	return micros
}

func (s *tableSQL) hasPeriod() bool { return !s.since.IsZero() || !s.until.IsZero() }

// inPeriod returns the condition that a time is within the filter's period.
func (s *tableSQL) inPeriod(micros string) string {
	if !s.hasPeriod() {
		return "1 = 1"
	}
	return fmt.Sprintf("%s >= :since AND %[1]s < :until", micros)
}

// micros returns a time column of a row t as a number.
func (s *tableSQL) micros(r schema.Role) string {
	return s.d.Out(schema.RoleRetryAfter, s.flat.Column(r), s.column(r))
}
