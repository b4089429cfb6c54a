package postgres

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the SQL that settles rows, and that holds them without a lease.

// listType returns the array type of a list parameter in a multi-row statement.
func listType(l *schema.Layout, name string) string {
	if strings.HasSuffix(name, "_text") {
		return "text[]"
	}
	switch name {
	case "id":
		if l.Column(schema.RoleID).Kind == schema.KindInteger {
			return "bigint[]"
		}
		return "text[]"
	case "token", "next_token":
		return l.Column(schema.RoleLockedUntil).Type + "[]"
	case "cause", "ending", "state", "result", "report":
		return "text[]"
	case "cut": // substr takes no bigint
		return "integer[]"
	default: // attempt, delay
		return "bigint[]"
	}
}

// Many implements schema.Server. It joins the parallel lists to the table on the fence.
func (dialect) Many(l *schema.Layout, c schema.Change) string {
	from, where := entriesOf(l, c.Lists)
	const number = "s.settle_n - 1"
	switch {
	case c.Dead:
		return moveToDeadTable(l, from, where)
	case len(c.Set) == 0:
		return fmt.Sprintf("DELETE FROM %s AS t USING %s WHERE %s RETURNING %s", l.Ref(), from, where, number)
	default:
		return fmt.Sprintf("UPDATE %s AS t SET %s FROM %s WHERE %s RETURNING %s", l.Ref(), strings.Join(c.Set, ", "), from, where, number)
	}
}

// entriesOf returns the parallel lists as a table s, and the condition that a row t matches an entry.
//
// The SQL forces one plan regardless of statistics: one index scan for all ids, and a hash join
// with the entries. The lists are hidden from the planner, which would otherwise replan every short
// settlement and so double its time. The planner estimates 1,000 rows for a series with a hidden
// end, and therefore avoids a nested loop. In a table that it believes to be empty, each iteration
// of that loop could scan a whole index.
func entriesOf(l *schema.Layout, lists []string) (from, fence string) {
	var params, names []string
	param := func(list string) string { return opaque(":"+list+"s", listType(l, list)) }
	add := func(list string) {
		params = append(params, "unnest("+param(list)+")")
		names = append(names, "settle_"+list)
	}
	fence = l.Fenced("t.", func(r schema.Role, name string) string {
		add(name)
		if r == schema.RoleID {
			return l.In(r, schema.PerRow(name))
		}
		return schema.PerRow(name) // the list already has the column's type
	})
	for _, list := range lists {
		add(list)
	}
	from = fmt.Sprintf("ROWS FROM (%s, generate_series(1, cardinality(%s))) AS s(%s, settle_n)", strings.Join(params, ", "), param("id"), strings.Join(names, ", "))
	return from, where("t."+l.Q(schema.RoleID)+" = ANY("+idArray(l, param("id"))+")", fence)
}

// LockFree implements schema.Server. Deleting a row needs a stronger lock than renewing its lease.
func (dialect) LockFree(l *schema.Layout, renewal bool) string {
	from, fence := entriesOf(l, nil)
	locking := " FOR UPDATE SKIP LOCKED"
	if renewal {
		locking = " FOR NO KEY UPDATE SKIP LOCKED"
	}
	id := l.Q(schema.RoleID)
	return fmt.Sprintf("WITH settle_mine AS MATERIALIZED (SELECT s.settle_n - 1 AS settle_n, t.%s AS settle_id FROM %s AS t JOIN %s ON %s), "+
		"settle_free AS MATERIALIZED (SELECT x.%s AS settle_id FROM %s AS x WHERE x.%s = ANY(ARRAY(SELECT settle_id FROM settle_mine))%s) "+
		"SELECT m.settle_n, CASE WHEN EXISTS (SELECT 1 FROM settle_free AS f WHERE f.settle_id = m.settle_id) THEN 1 ELSE 0 END FROM settle_mine AS m",
		id, l.Ref(), from, fence, id, l.Ref(), id, locking)
}

// WriteSteps implements schema.StepsWriter. The lock timeout ends a wait in the trigger of one row.
func (dialect) WriteSteps(l *schema.Layout, w schema.StepsWrite) string {
	const limited = "(SELECT set_config('lock_timeout', '100ms', true)) IS NOT NULL"
	from, fence := entriesOf(l, w.Lists)
	ids := idArray(l, opaque(":ids", listType(l, "id")))
	unlocked := fmt.Sprintf("t.%s = ANY(ARRAY(SELECT x.%[1]s FROM %s AS x WHERE x.%[1]s = ANY(%[3]s) FOR NO KEY UPDATE SKIP LOCKED))", l.Q(schema.RoleID), l.Ref(), ids)
	return fmt.Sprintf("UPDATE %s AS t SET %s FROM %s WHERE %s RETURNING s.settle_n - 1",
		l.Ref(), w.Set, from, where(limited, fence, unindexed(unlocked, w.Condition)))
}

// deadLetterSuppressed is the error text for a dead-letter table that did not store all moved rows.
// The statement raises it by casting the text to a number.
const deadLetterSuppressed = "a trigger, rule or policy of the dead-letter table suppressed the insert"

// moveToDeadTable returns one statement that moves either all rows to the dead-letter table or none.
func moveToDeadTable(l *schema.Layout, from, where string) string {
	dead, columns := l.Dead()
	var into, kept, moved []string
	for _, c := range columns {
		name := quote(c.Name)
		into = append(into, name)
		kept = append(kept, name)
		switch {
		case c.Name == l.ID:
			moved = append(moved, "t."+name)
			kept[len(kept)-1] = deadID(c, dead, "m."+name, "greatest("+maxID(name, dead)+", "+maxID(name, "settle_moved")+") + m.settle_n")
		case c.Name == l.LockedUntil:
			moved = append(moved, "NULL AS "+name)
			kept[len(kept)-1] = "CAST(" + name + " AS " + c.Type + ")"
		case c.Name == l.RetryAfter: // the time of dead-lettering
			moved = append(moved, nowIn(c)+" AS "+name)
		case c.Name == l.Cause:
			moved = append(moved, schema.PerRow("cause")+" AS "+name)
		case c.Name == l.Attempt && l.Locked():
			moved = append(moved, dialect{}.NextAttempt(c, "t."+name)+" AS "+name)
		default:
			moved = append(moved, "t."+name)
		}
	}
	return fmt.Sprintf("WITH settle_moved AS (DELETE FROM %s AS t USING %s WHERE %s RETURNING %s, s.settle_n), "+
		"settle_kept AS (INSERT INTO %s (%s) OVERRIDING SYSTEM VALUE SELECT %s FROM settle_moved AS m RETURNING 1) "+
		"SELECT CASE WHEN (SELECT count(*) FROM settle_kept) = (SELECT count(*) FROM settle_moved) THEN settle_n - 1 "+
		"ELSE CAST('%s: ' || (SELECT count(*) FROM settle_kept) AS bigint) END FROM settle_moved",
		l.Ref(), from, where, strings.Join(moved, ", "), dead, strings.Join(into, ", "), strings.Join(kept, ", "), deadLetterSuppressed)
}

// WithIDs implements schema.Dialect.
func (dialect) WithIDs() string { return " OVERRIDING SYSTEM VALUE" }

// DeadID implements schema.Dialect. A new id comes from the table's sequence if the user may use
// it. Otherwise the sequence could later hand out the same id.
func (dialect) DeadID(c schema.Column, table, id string) string {
	sequence := fmt.Sprintf("pg_get_serial_sequence(%s, %s)", literal(table), literal(c.Name))
	return deadID(c, table, "t."+id, fmt.Sprintf("coalesce(CASE WHEN has_sequence_privilege(%s, 'USAGE') THEN nextval(CAST(%s AS regclass)) END, %s + 1)",
		sequence, sequence, maxID(id, table)))
}

// deadID returns a row's id in the dead-letter table. If a row from another table already has that
// id, it generates a new one. Ids of other types than integer, uuid and text never change.
func deadID(c schema.Column, dead, id, number string) string {
	if !renumbers(c) {
		return id
	}
	made := ""
	switch c.Kind {
	case schema.KindInteger:
		made = number
	case schema.KindUUID:
		made = "gen_random_uuid()"
	case schema.KindText:
		made = "CAST(gen_random_uuid() AS text)"
	}
	return fmt.Sprintf("CASE WHEN EXISTS (SELECT 1 FROM %s AS x WHERE x.%s = %s) THEN %s ELSE %s END", dead, quote(c.Name), id, made, id)
}

// renumbers reports whether a row can get a new id in the dead-letter table, which requires reading
// the ids there.
func renumbers(c schema.Column) bool {
	return c.Unique && (c.Kind == schema.KindInteger || c.Kind == schema.KindUUID || c.Kind == schema.KindText)
}

func maxID(id, table string) string {
	return fmt.Sprintf("(SELECT max(x.%s) FROM %s AS x)", id, table)
}

// unchanged returns the condition that a row is as its claim found it, for claims that write nothing.
func unchanged(l *schema.Layout) string {
	all := []string{"t." + l.Q(schema.RoleID) + " = " + l.In(schema.RoleID, ":id"), l.Mine("t")}
	if l.Has(schema.RoleAttempt) {
		all = append(all, clampAttempt("t."+l.Q(schema.RoleAttempt), schema.MaxAttempt)+" = "+cast(":attempt", "bigint"))
	}
	return strings.Join(all, " AND ")
}

// claimLock is the locking clause of claims. It never waits, and it lets other transactions insert
// rows with a foreign key to the locked ones.
const claimLock = " FOR NO KEY UPDATE OF t SKIP LOCKED"

// Relock implements schema.Server.
func (dialect) Relock(l *schema.Layout) string {
	return fmt.Sprintf("SELECT t.%s, %s FROM %s AS t WHERE %s%s", l.Q(schema.RoleID), transactionID, l.Ref(), unchanged(l), claimLock)
}

// transactionID is the id of the current transaction.
const transactionID = "CAST(pg_current_xact_id() AS text)"

// Count implements schema.Server.
func (dialect) Count(l *schema.Layout) string {
	if !l.Has(schema.RoleAttempt) {
		return ""
	}
	attempt := l.Q(schema.RoleAttempt)
	return fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s = ANY(ARRAY(SELECT t.%s FROM %s AS t WHERE %s%s))", l.Ref(), attempt,
		dialect{}.NextAttempt(l.Column(schema.RoleAttempt), attempt), l.Q(schema.RoleID), l.Q(schema.RoleID), l.Ref(), unchanged(l), claimLock)
}

// Unlock implements schema.Server.
func (dialect) Unlock(param string) string {
	return "pg_advisory_unlock(" + cast(param, "bigint") + ")"
}

// Committed implements schema.Server.
func (dialect) Committed() string {
	return "SELECT CASE pg_xact_status(" + cast(cast(":transaction", "text"), "xid8") + ") WHEN 'committed' THEN 1 WHEN 'aborted' THEN 0 END"
}
