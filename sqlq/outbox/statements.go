package outbox

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// insertion builds the statements that record a message. Their parameters are :to, :payload,
// :headers, :key, :delay, :id unless the database generates it, and :expires if expires is true.
func (t *tables) insertion(d schema.Dialect, expires bool) (all []string, record, sideRow *schema.Insertion) {
	record = &schema.Insertion{Into: t.records.Ref()}
	sideRow = &schema.Insertion{Into: t.side.Ref()}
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
		if !t.records.Has(p.role) || p.role == schema.RoleID && t.autoID {
			continue
		}
		record.Add(t.records.Q(p.role), t.records.In(p.role, p.name))
	}
	id := schema.NewRowID
	if !t.autoID {
		id = t.side.In(schema.RoleID, ":id")
	}
	sideRow.Add(t.side.Q(schema.RoleID), id)
	sideRow.Add(t.side.Q(schema.RoleGroup), t.side.In(schema.RoleGroup, ":waiting"))
	sideRow.Add(t.side.Q(schema.RoleAttempt), "1")
	sideRow.Add(t.side.Q(schema.RoleRetryAfter), d.Later(t.side.Column(schema.RoleRetryAfter), ":delay"))
	sideRow.Add(t.side.Q(schema.RoleKey), t.side.In(schema.RoleKey, ":key"))
	if expires {
		sideRow.Add(t.side.Q(schema.RoleExpiresAt), d.Later(t.side.Column(schema.RoleExpiresAt), ":expires"))
	}
	if t.side.Has(schema.RoleHeaders) {
		sideRow.Add(t.side.Q(schema.RoleHeaders), t.side.In(schema.RoleHeaders, ":headers"))
	}
	second := sideRow.Select("")
	if t.autoID {
		return d.Follow(record.Row(), t.records.Q(schema.RoleID), second), record, sideRow
	}
	return []string{record.Row(), second}, record, sideRow
}

// ending is the final state that a consumer gives a record.
type ending int

const (
	endedDone ending = iota // marked
	endedDropped
	endedDead
)

// buildMarks builds the statements that read and set the final state of the record :id. Selected columns
// are qualified, because SQLite treats an unknown quoted name as a string.
func (t *tables) buildMarks(d schema.Dialect) {
	side := t.side
	records := t.records
	isSide := func(alias string) string {
		return alias + side.Q(schema.RoleID) + " = " + side.In(schema.RoleID, ":id")
	}
	isRecord := func(alias string) string {
		return alias + records.Q(schema.RoleID) + " = " + records.In(schema.RoleID, ":id")
	}
	t.mark[endedDropped] = []string{t.finishInSide(d, ":dropped", isSide(""))}
	t.mark[endedDead] = []string{t.finishInSide(d, ":dead", isSide(""))}
	t.stopResends = t.finishInSide(d, ":sent", isSide("")+andUnindexed(t.in(":waiting")))
	done := []string{t.finishInSide(d, ":done", isSide(""))}
	if t.marksInSide {
		t.mark[endedDone] = done
		t.marked = fmt.Sprintf("SELECT CASE WHEN t.%s = %s THEN 1 ELSE 0 END FROM %s AS t WHERE %s", side.Q(schema.RoleGroup), t.state(":done"), side.Ref(), isSide("t."))
		t.latest = t.marked
	} else {
		// A trigger may have suppressed the mark.
		t.mark[endedDone] = []string{t.markRecords(d, isRecord("")), fmt.Sprintf("DELETE FROM %s WHERE %s AND EXISTS (SELECT 1 FROM %s AS t WHERE %s AND %s)",
			side.Ref(), isSide(""), records.Ref(), isRecord("t."), t.isMarked())}
		t.sideMark = done
		state := "s." + side.Q(schema.RoleGroup)
		// Early releases marked dead letters, so the dead state overrides the mark.
		t.marked = fmt.Sprintf("SELECT CASE WHEN %s = %s THEN 0 WHEN %s OR %s = %s THEN 1 ELSE 0 END FROM %s AS t LEFT JOIN %s AS s ON %s WHERE %s",
			state, t.state(":dead"), t.isMarked(), state, t.state(":done"), records.Ref(), side.Ref(), isSide("s."), isRecord("t."))
		t.latest = fmt.Sprintf("SELECT CASE WHEN %s THEN 1 ELSE 0 END FROM %s AS t WHERE %s", t.isMarked(), records.Ref(), isRecord("t."))
	}
	t.exists = fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s", records.Ref(), isRecord("t."))
	t.orphan = fmt.Sprintf("DELETE FROM %s WHERE %s AND NOT EXISTS (%s)", side.Ref(), isSide(""), t.exists)
	t.latest = d.Latest(t.latest)
}

// state returns the SQL for a state parameter, converted to the state column's type.
func (t *tables) state(param string) string { return t.side.In(schema.RoleGroup, param) }

// in returns the condition that a side table row has one of the states.
func (t *tables) in(states ...string) string {
	all := make([]string, len(states))
	for i, state := range states {
		all[i] = t.state(state)
	}
	return fmt.Sprintf("%s IN (%s)", t.side.Q(schema.RoleGroup), strings.Join(all, ", "))
}

// isMarked returns the condition that the record t is marked in the records table.
func (t *tables) isMarked() string {
	return "t." + t.records.Q(schema.RoleProcessedAt) + " IS NOT NULL"
}

// markRecords returns the statement that marks the unmarked records matching which.
func (t *tables) markRecords(d schema.Dialect, which string) string {
	at := t.records.Q(schema.RoleProcessedAt)
	return fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s", t.records.Ref(), at, d.Now(t.records.Column(schema.RoleProcessedAt)), which+andUnindexed(at+" IS NULL"))
}

// finishInSide returns the statement that sets the state end and :reason in the unmarked side table
// rows matching which. It also ends the lease, so that the relay cannot overwrite the state.
func (t *tables) finishInSide(d schema.Dialect, end, which string) string {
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
