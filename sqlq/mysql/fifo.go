package mysql

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is the claims of FIFO queues. One claim of a queue goes at a time, in
// all processes: two that do not see each other's rows could take two of a key. The guard is an
// advisory lock, which is the connection's and not the transaction's.

// guardSeconds is how long a claim waits for another.
const guardSeconds = 10

func fifo(l *engine.Layout, c *engine.Claim) {
	group := "''"
	if l.Has(engine.RoleGroup) {
		group = ":group"
	}
	name := lockName(l, "fifo", fmt.Sprintf("CAST(%s AS BINARY), '/', CAST(%s AS BINARY)", literal(l.Name), group))
	c.Guard = fmt.Sprintf("SELECT GET_LOCK(%s, %d)", name, guardSeconds)
	c.Unguard = fmt.Sprintf("SELECT RELEASE_LOCK(%s)", name)
	if !l.Has(engine.RoleKey) {
		c.Rows = locked(l, line(l))
		return
	}
	c.Rows, c.Second = locked(l, heads(l)), locked(l, keys(l))
}

// locked locks the rows whose ids a query returns as settle_id, as far as they are still due and free.
func locked(l *engine.Layout, ids string) string {
	return within(l, ids, strings.Join(marked(l), ", "), lockT+" SKIP LOCKED")
}

// within selects fields of those rows.
func within(l *engine.Layout, ids, fields, locking string) string {
	return fmt.Sprintf("SELECT %s FROM (%s) AS s STRAIGHT_JOIN %s ON t.%s = s.settle_id WHERE %s%s",
		fields, ids, byID(l), l.Q(engine.RoleID), where(l.Mine("t"), due(l, "t"), free(l, "t")), locking)
}

// lockT locks the rows of t alone. MySQL takes a lock on what is read of JSON or of a derived table
// for an error; MariaDB does not know OF, and passes over the comment.
const lockT = " FOR UPDATE /*!80000 OF t */"

// idle is the condition that no row of a line is in work: not even the one whose lease ends last. With EXISTS MySQL reads all
// of the line, and MariaDB all of the table.
func idle(l *engine.Layout, sameLine string) string {
	over := func(until string) string {
		return fmt.Sprintf("(%s > %s) IS NOT TRUE", until, now(l.Column(engine.RoleLockedUntil)))
	}
	rows := l.Mine("o")
	if l.Has(engine.RoleProcessedAt) && l.Index.Held != "" {
		// The index has the processed rows, too. The walk ends at the first row whose lease is over, whatever it is.
		rows = fmt.Sprintf("(%s OR %s)", rows, over("o."+l.Q(engine.RoleLockedUntil)))
		if l.Has(engine.RoleGroup) {
			rows = where("o."+l.Q(engine.RoleGroup)+" = "+l.In(engine.RoleGroup, ":group"), rows)
		}
	}
	return over(firstOf(l, engine.RoleLockedUntil, l.Index.Held, where(rows, sameLine), listOf(l, "o.%s DESC", engine.RoleKey, engine.RoleLockedUntil)))
}

// head is the id of the first row of a line.
func head(l *engine.Layout, sameLine string) string {
	return firstOf(l, engine.RoleID, l.Index.Line, where(l.Mine("o"), sameLine), listOf(l, "o.%s", engine.RoleKey, engine.RoleRetryAfter, engine.RoleID))
}

// firstOf is a column of the first of some rows o of a line. For the servers to stop at that row the index has to be named, and the order has to
// begin with the key: without the key MySQL sorts all of the line, and with the group before it MariaDB does (measured on 9.7 and 10.11).
func firstOf(l *engine.Layout, column engine.Role, index, rows, by string) string {
	table := l.Ref() + " AS o"
	if index != "" {
		table += " FORCE INDEX (" + quote(index) + ")"
	}
	return fmt.Sprintf("(SELECT o.%s FROM %s WHERE %s ORDER BY %s LIMIT 1)", l.Q(column), table, rows, by)
}

// listOf lists those of the columns that the table has, each in a format.
func listOf(l *engine.Layout, format string, columns ...engine.Role) string {
	var all []string
	for _, r := range columns {
		if l.Has(r) {
			all = append(all, fmt.Sprintf(format, l.Q(r)))
		}
	}
	return strings.Join(all, ", ")
}

// line is the head of a FIFO queue without keys, if none of it is in work. Whether the claim may have that one is for [within] to say: if it
// may not, the others wait.
func line(l *engine.Layout) string {
	return fmt.Sprintf("SELECT t.%s AS settle_id FROM %s WHERE %s ORDER BY %s LIMIT 1", l.Q(engine.RoleID), from(l),
		where(l.Mine(""), due(l, "t"), idle(l, "")), order(l, "t"))
}

// heads looks among the first rows that are due for those that are the first
// of their key, or have none.
func heads(l *engine.Layout) string {
	id, key := l.Q(engine.RoleID), l.Q(engine.RoleKey)
	first := fmt.Sprintf("SELECT t.%s AS id, t.%s AS line FROM %s WHERE %s ORDER BY %s LIMIT :scan",
		id, key, from(l), where(l.Mine("t"), due(l, "t"), above(l, "t"), free(l, "t")), order(l, "t"))
	if l.Runs {
		return runs(l)
	}
	same := "o." + key + " = c.line"
	return fmt.Sprintf("SELECT c.id AS settle_id FROM (%s) AS c WHERE c.line IS NULL OR (c.id = %s AND %s) LIMIT :limit",
		first, head(l, same), idle(l, same))
}

// runs takes, of the first rows that are due, those of every line whose head is among them and that has
// none in work: they are the beginning of that line. It ends before a row that somebody else has locked.
func runs(l *engine.Layout) string {
	id, key, at := l.Q(engine.RoleID), l.Q(engine.RoleKey), "0"
	if l.Has(engine.RoleRetryAfter) {
		at = "t." + l.Q(engine.RoleRetryAfter)
	}
	first := fmt.Sprintf("SELECT t.%s AS id, t.%s AS line, %s AS at FROM %s WHERE %s ORDER BY %s LIMIT :scan",
		id, key, at, from(l), where(l.Mine("t"), due(l, "t"), above(l, "t"), free(l, "t")), order(l, "t"))
	same := "o." + key + " = k.line"
	lock := fmt.Sprintf("SELECT 1 FROM %s WHERE t.%s = r.id AND %s%s", byID(l), id, where(l.Mine("t"), due(l, "t"), free(l, "t")), skip)
	return fmt.Sprintf("WITH settle_first AS (%s) "+
		"SELECT u.id AS settle_id FROM (SELECT h.*, MIN(h.got) OVER (PARTITION BY h.line ORDER BY h.at, h.id) AS unbroken FROM (SELECT r.*, (%s) IS NOT NULL AS got FROM ("+
		"SELECT c.* FROM settle_first AS c WHERE c.line IS NULL OR c.line IN ("+
		"SELECT k.line FROM (SELECT DISTINCT d.line FROM settle_first AS d WHERE d.line IS NOT NULL) AS k WHERE %s AND %s IN (SELECT i.id FROM settle_first AS i)) "+
		"ORDER BY c.at, c.id LIMIT :limit) AS r) AS h) AS u WHERE u.got AND (u.line IS NULL OR u.unbroken)", first, lock, idle(l, same), head(l, same))
}

// keys looks at the first row of every key. It is for when the first rows
// that are due are all of keys that have one in work.
func keys(l *engine.Layout) string {
	id, key := l.Q(engine.RoleID), l.Q(engine.RoleKey)
	// With GROUP BY on the first columns of the index the servers leap from key to key; with DISTINCT they read every row.
	lines := fmt.Sprintf("SELECT t.%s AS line FROM %s AS t WHERE %s GROUP BY %s", key, l.Ref(), where(l.Mine("t"), "t."+key+" IS NOT NULL"),
		listOf(l, "t.%s", engine.RoleGroup, engine.RoleProcessedAt, engine.RoleKey))
	same := "o." + key + " = k.line"
	return fmt.Sprintf("SELECT t.%s AS settle_id FROM (%s) AS k STRAIGHT_JOIN %s AS t ON t.%s = %s WHERE %s ORDER BY %s LIMIT :limit",
		id, lines, l.Ref(), id, head(l, same), where(due(l, "t"), free(l, "t"), idle(l, same)), order(l, "t"))
}
