package mysql

import (
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the SQL that settles rows, and that holds them without a lease.

// perRow lists the columns of :rows, in the order that schema.Server specifies.
var perRow = []string{"id", "attempt", "token", "delay", "cause", "next_token"}

// perRecord lists the further columns of :rows for a table with the job record.
var perRecord = []string{"ending", "cut", "state", "result", "report"}

// rowsOf reads the parameter :rows, which has the named values, as a table s.
func rowsOf(l *schema.Layout, names []string) string {
	var columns []string
	for i, name := range names {
		as := "BIGINT"
		switch {
		case name == "id" && l.Column(schema.RoleID).Kind == schema.KindInteger && isUnsigned(l.Column(schema.RoleID)):
			as = "BIGINT UNSIGNED"
		case name == "id" && l.Column(schema.RoleID).Kind != schema.KindInteger:
			as = "VARCHAR(4096) CHARACTER SET utf8mb4"
		case name == "cause":
			as = "TEXT CHARACTER SET utf8mb4"
		case name == "token", name == "next_token":
			as = "VARCHAR(32)"
		case slices.Contains(perRecord, name) && name != "cut", strings.HasSuffix(name, "_text"):
			as = "MEDIUMTEXT CHARACTER SET ascii"
		}
		columns = append(columns, fmt.Sprintf("settle_%s %s PATH '$[%d]'", name, as, i))
	}
	return fmt.Sprintf("JSON_TABLE(:rows, '$[*]' COLUMNS (settle_n FOR ORDINALITY, %s)) AS s", strings.Join(columns, ", "))
}

// byID returns the table, aliased as t, with a hint for the index of ids. A server that scanned a
// small table instead would lock all of its rows.
func byID(l *schema.Layout) string { return l.Ref() + " AS t" + idHint(l) }

func idHint(l *schema.Layout) string {
	return " FORCE INDEX FOR JOIN (" + quote(l.Column(schema.RoleID).Index) + ")"
}

// deleteTarget returns the name by which a DELETE with a join or a hint refers to the table, and the table's
// entry in its FROM clause. A table with a Schema gets no alias. The server would look that up in the session's
// database, which the DSN may then omit.
func deleteTarget(l *schema.Layout, alias string) (name, table string) {
	if l.Schema != "" {
		return l.Ref(), l.Ref()
	}
	return alias, l.Ref() + " AS " + alias
}

// fenced joins :rows by id with the table's rows that still belong to their delivery.
func fenced(l *schema.Layout) string { return fencedRows(l, rowValues(l)) }

// rowValues returns the columns of :rows in a settlement.
func rowValues(l *schema.Layout) []string {
	if l.Has(schema.RoleHistory) {
		return slices.Concat(perRow, perRecord)
	}
	return perRow
}

// fencedRows is like fenced for rows with the named values.
func fencedRows(l *schema.Layout, names []string) string {
	return fmt.Sprintf("%s STRAIGHT_JOIN %s ON %s", rowsOf(l, names), byID(l), fenceOf(l, "t"))
}

// fenceOf returns the condition that the row of a table still belongs to the delivery in s.
func fenceOf(l *schema.Layout, table string) string {
	return l.Fenced(table+".", func(r schema.Role, name string) string { return l.In(r, schema.PerRow(name)) })
}

// Many implements schema.Server. The first statement locks the rows and returns their positions, so
// they cannot change before the other statements run.
func (dialect) Many(l *schema.Layout, c schema.Change) string {
	all := []string{"SELECT s.settle_n - 1 FROM " + fenced(l) + lockT}
	if c.Dead {
		all = append(all, copyToDead(l))
	}
	if len(c.Set) == 0 {
		name, table := deleteTarget(l, "t")
		all = append(all, fmt.Sprintf("DELETE %s FROM %s STRAIGHT_JOIN %s ON %s", name, rowsOf(l, rowValues(l)), table+idHint(l), fenceOf(l, name)))
	} else {
		all = append(all, fmt.Sprintf("UPDATE %s SET %s", fenced(l), strings.Join(c.Set, ", ")))
	}
	return strings.Join(all, ";\n")
}

// LockFree implements schema.Server.
func (d dialect) LockFree(l *schema.Layout, _ bool) string {
	numbers := func(locking string) string { // LIMIT makes the server materialize the subquery
		return fmt.Sprintf("SELECT s.settle_n - 1 AS settle_n FROM %s LIMIT 1000000%s", fenced(l), locking)
	}
	return d.withoutSnapshotCheck(fmt.Sprintf("SELECT m.settle_n, f.settle_n IS NOT NULL FROM (%s) AS m LEFT JOIN (%s) AS f ON f.settle_n = m.settle_n",
		numbers(""), numbers(lockT+" SKIP LOCKED")))
}

// WriteSteps implements schema.StepsWriter. An UPDATE cannot skip locked rows, so it joins those that a
// subquery has locked. LIMIT makes the server materialize that subquery. The final query also finds a row
// to which another transaction has applied the same write, so it locks the rows that it reports.
func (dialect) WriteSteps(l *schema.Layout, w schema.StepsWrite) string {
	rows := fencedRows(l, slices.Concat([]string{"id", "attempt", "token"}, w.Lists))
	id := "t." + l.Q(schema.RoleID)
	unlocked := fmt.Sprintf("SELECT s.*, %s AS settle_row FROM %s WHERE %s LIMIT 1000000%s SKIP LOCKED", id, rows, w.Condition, lockT)
	update := fmt.Sprintf("UPDATE (%s) AS s STRAIGHT_JOIN %s ON %s = s.settle_row SET %s", unlocked, byID(l), id, w.Set)
	return fmt.Sprintf("%s;\nSELECT s.settle_n - 1 FROM %s WHERE %s%s SKIP LOCKED", update, rows, w.Applied, lockT)
}

// copyToDead returns the statement that copies rows to the dead-letter table.
func copyToDead(l *schema.Layout) string {
	dead, columns := l.Dead()
	var into, values []string
	for _, c := range columns {
		value := "t." + quote(c.Name)
		switch {
		case c.Name == l.ID:
			value = dialect{}.DeadID(c, dead, quote(c.Name))
		case c.Name == l.LockedUntil:
			value = "NULL"
		case c.Name == l.RetryAfter: // the time of dead-lettering
			value = now(c)
		case c.Name == l.Cause:
			value = l.In(schema.RoleCause, schema.PerRow("cause"))
		case c.Name == l.Attempt && l.Locked():
			value = dialect{}.NextAttempt(c, value)
		}
		into = append(into, quote(c.Name))
		values = append(values, value)
	}
	return fmt.Sprintf("INSERT INTO %s (%s) SELECT %s FROM %s", dead, strings.Join(into, ", "), strings.Join(values, ", "), fenced(l))
}

// DeadID lets the dead-letter table generate a new id if a row from another table has the old one.
func (dialect) DeadID(c schema.Column, table, id string) string {
	if !renumbers(c) {
		return "t." + id
	}
	return fmt.Sprintf("IF((SELECT COUNT(*) FROM %s AS x WHERE x.%s = t.%s) > 0, NULL, t.%s)", table, id, id, id)
}

// renumbers reports whether a dead letter may get a new id, which needs a read of the existing ids.
func renumbers(c schema.Column) bool { return c.Unique && c.Default && c.Kind == schema.KindInteger }

// unchanged returns the condition that a row is as its claim found it, for claims that write nothing.
func unchanged(l *schema.Layout) string {
	all := []string{"t." + l.Q(schema.RoleID) + " = " + l.In(schema.RoleID, ":id"), l.Mine("t")}
	if l.Has(schema.RoleAttempt) {
		all = append(all, clampAttempt("t."+l.Q(schema.RoleAttempt), schema.MaxAttempt)+" = :attempt")
	}
	return strings.Join(all, " AND ")
}

// Relock implements schema.Server.
func (dialect) Relock(l *schema.Layout) string {
	return fmt.Sprintf("SELECT t.%s, %s FROM %s AS t WHERE %s%s", l.Q(schema.RoleID), transactionName, l.Ref(), unchanged(l), skipLocked)
}

// Count implements schema.Server.
func (dialect) Count(l *schema.Layout) string {
	if !l.Has(schema.RoleAttempt) {
		return ""
	}
	id := l.Q(schema.RoleID)
	attempt := "o." + l.Q(schema.RoleAttempt)
	return fmt.Sprintf("UPDATE %s AS o JOIN (SELECT t.%s AS settle_id FROM %s AS t WHERE %s LIMIT 1%s) AS s ON o.%s = s.settle_id SET %s = %s",
		l.Ref(), id, l.Ref(), unchanged(l), skipLocked, id, attempt, dialect{}.NextAttempt(l.Column(schema.RoleAttempt), attempt))
}

// Unlock implements schema.Server.
func (dialect) Unlock(param string) string { return "RELEASE_LOCK(" + param + ")" }

// Committed implements schema.Server. A transaction has ended when its connection's thread is gone.
// Every user can see its own threads in the process list.
func (dialect) Committed() string {
	return "SELECT CASE WHEN EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = :transaction) THEN NULL ELSE 2 END"
}

// transactionName identifies the current transaction for Committed.
const transactionName = "CAST(CONNECTION_ID() AS CHAR)"
