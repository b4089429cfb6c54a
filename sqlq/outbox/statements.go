package outbox

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// insertion makes the statements that record a message: its :id, unless the
// database makes that, :to, :payload, :headers, :key, :delay and, if it may expire, :expires.
func (t *tables) insertion(d schema.Dialect, expires bool) (all []string, record, beside *schema.Insertion) {
	record, beside = &schema.Insertion{Into: t.records.Ref()}, &schema.Insertion{Into: t.side.Ref()}
	for _, p := range []struct {
		role schema.Role
		name string
	}{
		{schema.RoleID, ":id"},
		{schema.RoleCause, ":to"},
		{schema.RoleKey, ":key"},
		{schema.RoleHeaders, ":headers"},
		{schema.RolePayload, ":payload"},
	} {
		if !t.records.Has(p.role) || p.role == schema.RoleID && t.counted {
			continue
		}
		record.Add(t.records.Q(p.role), t.records.In(p.role, p.name))
	}
	id := schema.NewRowID
	if !t.counted {
		id = t.side.In(schema.RoleID, ":id")
	}
	beside.Add(t.side.Q(schema.RoleID), id)
	beside.Add(t.side.Q(schema.RoleGroup), t.side.In(schema.RoleGroup, ":waiting"))
	beside.Add(t.side.Q(schema.RoleAttempt), "1")
	beside.Add(t.side.Q(schema.RoleRetryAfter), d.Later(t.side.Column(schema.RoleRetryAfter), ":delay"))
	beside.Add(t.side.Q(schema.RoleKey), t.side.In(schema.RoleKey, ":key"))
	if expires {
		beside.Add(t.side.Q(schema.RoleExpiresAt), d.Later(t.side.Column(schema.RoleExpiresAt), ":expires"))
	}
	if t.side.Has(schema.RoleHeaders) {
		beside.Add(t.side.Q(schema.RoleHeaders), t.side.In(schema.RoleHeaders, ":headers"))
	}
	second := beside.Select("")
	if t.counted {
		return d.Follow(record.Row(), t.records.Q(schema.RoleID), second), record, beside
	}
	return []string{record.Row(), second}, record, beside
}

// ending is how a record ended.
type ending int

const (
	endedDone ending = iota // with a mark
	endedDropped
	endedDead
)

// marks makes the statements about the end of the record :id. Columns that are read have their table's
// alias before them: SQLite takes a quoted name that is no column for a text.
func (t *tables) marks(d schema.Dialect) {
	side, records := t.side, t.records
	isSide := func(alias string) string {
		return alias + side.Q(schema.RoleID) + " = " + side.In(schema.RoleID, ":id")
	}
	isRecord := func(alias string) string {
		return alias + records.Q(schema.RoleID) + " = " + records.In(schema.RoleID, ":id")
	}
	t.mark[endedDropped] = []string{t.endAside(d, ":dropped", isSide(""))}
	t.mark[endedDead] = []string{t.endAside(d, ":dead", isSide(""))}
	done := []string{t.endAside(d, ":done", isSide(""))}
	if t.aside {
		t.mark[endedDone] = done
		t.marked = fmt.Sprintf("SELECT CASE WHEN t.%s = %s THEN 1 ELSE 0 END FROM %s AS t WHERE %s", side.Q(schema.RoleGroup), t.state(":done"), side.Ref(), isSide("t."))
		t.latest = t.marked
	} else {
		t.mark[endedDone] = []string{t.markRecords(d, isRecord("")), fmt.Sprintf("DELETE FROM %s WHERE %s AND EXISTS (SELECT 1 FROM %s AS t WHERE %s AND %s)", // a trigger may have swallowed the mark
			side.Ref(), isSide(""), records.Ref(), isRecord("t."), t.isMarked())}
		t.beside = done
		state := "s." + side.Q(schema.RoleGroup)
		t.marked = fmt.Sprintf("SELECT CASE WHEN %s = %s THEN 0 WHEN %s OR %s = %s THEN 1 ELSE 0 END FROM %s AS t LEFT JOIN %s AS s ON %s WHERE %s",
			state, t.state(":dead"), t.isMarked(), state, t.state(":done"), records.Ref(), side.Ref(), isSide("s."), isRecord("t.")) // dead letters once had a mark
		t.latest = fmt.Sprintf("SELECT CASE WHEN %s THEN 1 ELSE 0 END FROM %s AS t WHERE %s", t.isMarked(), records.Ref(), isRecord("t."))
	}
	t.there = fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s", records.Ref(), isRecord("t."))
	t.orphan = fmt.Sprintf("DELETE FROM %s WHERE %s AND NOT EXISTS (%s)", side.Ref(), isSide(""), t.there)
	t.latest = d.Latest(t.latest)
}

// state is a state as the side table's column is compared with it.
func (t *tables) state(param string) string { return t.side.In(schema.RoleGroup, param) }

// in is the condition that a row of the side table has one of some states.
func (t *tables) in(states ...string) string {
	all := make([]string, len(states))
	for i, state := range states {
		all[i] = t.state(state)
	}
	return fmt.Sprintf("%s IN (%s)", t.side.Q(schema.RoleGroup), strings.Join(all, ", "))
}

// isMarked is the condition that a record t has its mark in its own table.
func (t *tables) isMarked() string {
	return "t." + t.records.Q(schema.RoleProcessedAt) + " IS NOT NULL"
}

// markRecords marks those records that a condition finds and that are not marked.
func (t *tables) markRecords(d schema.Dialect, which string) string {
	at := t.records.Q(schema.RoleProcessedAt)
	return fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s", t.records.Ref(), at, d.Now(t.records.Column(schema.RoleProcessedAt)), which+also(at+" IS NULL"))
}

// endAside writes an end, and :reason, into those rows of the side table that a condition finds and that have no mark. The lease
// ends as well, so that the relay does not write over it.
func (t *tables) endAside(d schema.Dialect, end, which string) string {
	side := t.side
	unkey := ""
	if side.Has(schema.RoleUnique) {
		unkey = ", " + side.Q(schema.RoleUnique) + " = NULL"
	}
	return fmt.Sprintf("UPDATE %s SET %s = %s, %s = %s, %s = %s, %s = NULL%s WHERE %s AND %s <> %s", side.Ref(),
		side.Q(schema.RoleGroup), t.state(end), side.Q(schema.RoleRetryAfter), d.Now(side.Column(schema.RoleRetryAfter)),
		side.Q(schema.RoleCause), side.In(schema.RoleCause, ":reason"), side.Q(schema.RoleLockedUntil), unkey,
		which, side.Q(schema.RoleGroup), t.state(":done"))
}
