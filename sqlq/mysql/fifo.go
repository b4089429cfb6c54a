package mysql

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the claims of FIFO queues. A line is the rows of one key, or the whole queue if it
// has no keys.
//
// Only one claim per queue runs at a time, across all processes: two claims that do not see each
// other's rows could take two rows of one key. The guard is an advisory lock, which belongs to the
// connection and not to the transaction.

// guardSeconds is how long a claim waits for the guard.
const guardSeconds = 10

func (d dialect) addFIFO(l *schema.Layout, c *schema.Claim) {
	group := "''"
	if l.Has(schema.RoleGroup) {
		group = ":group"
	}
	name := lockName(l, "fifo", fmt.Sprintf("CAST(%s AS BINARY), '/', CAST(%s AS BINARY)", literal(l.Name), group))
	c.Guard = fmt.Sprintf("SELECT GET_LOCK(%s, %d)", name, guardSeconds)
	c.Unguard = fmt.Sprintf("SELECT RELEASE_LOCK(%s)", name)
	fields := strings.Join(claimedFields(l), ", ")
	if !l.Has(schema.RoleKey) {
		c.Rows = d.lockListed(l, pickLine(l), fields)
		return
	}
	c.Rows = d.lockListed(l, pickHeads(l), fields)
	c.Second = d.lockListed(l, pickKeys(l), fields)
}

// lockListed locks the rows whose ids a query returns as settle_id, if they are still due and
// unleased.
func (d dialect) lockListed(l *schema.Layout, ids, fields string) string {
	return d.withoutSnapshotCheck(selectListed(l, ids, fields, lockT+" SKIP LOCKED"))
}

// selectListed selects fields from the rows that lockListed describes.
func selectListed(l *schema.Layout, ids, fields, locking string) string {
	return fmt.Sprintf("SELECT %s FROM (%s) AS s STRAIGHT_JOIN %s ON t.%s = s.settle_id WHERE %s%s",
		fields, ids, byID(l), l.Q(schema.RoleID), where(l.Mine("t"), due(l, "t"), unleased(l, "t")), locking)
}

// lockT locks only the rows of t. MySQL rejects a lock on a JSON table or a derived table. MariaDB
// has no OF, and ignores the comment.
const lockT = " FOR UPDATE /*!80000 OF t */"

// lineIdle returns the condition that no row of a line is in flight. It reads only the row whose
// lease ends last. With EXISTS, MySQL reads the whole line and MariaDB the whole table.
func lineIdle(l *schema.Layout, sameLine string) string {
	over := func(until string) string {
		return fmt.Sprintf("(%s > %s) IS NOT TRUE", until, now(l.Column(schema.RoleLockedUntil)))
	}
	rows := l.Mine("o")
	if l.Has(schema.RoleProcessedAt) && l.Index.Held != "" {
		// The index includes processed rows. Stop at the first row without an active lease, processed
		// or not.
		rows = fmt.Sprintf("(%s OR %s)", rows, over("o."+l.Q(schema.RoleLockedUntil)))
		if l.Has(schema.RoleGroup) {
			rows = where("o."+l.Q(schema.RoleGroup)+" = "+l.In(schema.RoleGroup, ":group"), rows)
		}
	}
	return over(firstOf(l, schema.RoleLockedUntil, l.Index.Held, where(rows, sameLine), listOf(l, "o.%s DESC", schema.RoleKey, schema.RoleLockedUntil)))
}

// lineHead returns a subquery for the id of the first row of a line.
func lineHead(l *schema.Layout, sameLine string) string {
	return firstOf(l, schema.RoleID, l.Index.Line, where(l.Mine("o"), sameLine), listOf(l, "o.%s", schema.RoleKey, schema.RoleRetryAfter, schema.RoleID))
}

// firstOf returns a subquery for a column of the first matching row o of a line. The servers stop at
// that row only if the index is forced and the order starts with the key. Without the key, MySQL
// sorts the whole line. With the group before the key, MariaDB does. This was measured on 9.7 and
// 10.11.
func firstOf(l *schema.Layout, column schema.Role, index, rows, by string) string {
	table := l.Ref() + " AS o"
	if index != "" {
		table += " FORCE INDEX (" + quote(index) + ")"
	}
	return fmt.Sprintf("(SELECT o.%s FROM %s WHERE %s ORDER BY %s LIMIT 1)", l.Q(column), table, rows, by)
}

// listOf formats each of the columns that the table has, and joins them with commas.
func listOf(l *schema.Layout, format string, columns ...schema.Role) string {
	var all []string
	for _, r := range columns {
		if l.Has(r) {
			all = append(all, fmt.Sprintf(format, l.Q(r)))
		}
	}
	return strings.Join(all, ", ")
}

// pickLine selects the head of a FIFO queue without keys, if no row is in flight. [selectListed]
// decides whether that row can be claimed. If it cannot, the other rows wait.
func pickLine(l *schema.Layout) string {
	return fmt.Sprintf("SELECT t.%s AS settle_id FROM %s WHERE %s ORDER BY %s LIMIT 1", l.Q(schema.RoleID), byClaimIndex(l),
		where(l.Mine(""), due(l, "t"), lineIdle(l, "")), claimOrder(l, "t"))
}

// pickHeads selects, from the first :scan due rows, those that head an idle line or have no key.
func pickHeads(l *schema.Layout) string {
	id := l.Q(schema.RoleID)
	key := l.Q(schema.RoleKey)
	first := fmt.Sprintf("SELECT t.%s AS id, t.%s AS line FROM %s WHERE %s ORDER BY %s LIMIT :scan",
		id, key, byClaimIndex(l), where(l.Mine("t"), due(l, "t"), aboveFloor(l, "t"), unleased(l, "t")), claimOrder(l, "t"))
	if l.Runs {
		return pickRuns(l)
	}
	same := "o." + key + " = c.line"
	return fmt.Sprintf("SELECT c.id AS settle_id FROM (%s) AS c WHERE c.line IS NULL OR (c.id = %s AND %s) LIMIT :limit",
		first, lineHead(l, same), lineIdle(l, same))
}

// pickRuns selects, from the first :scan due rows, the leading rows of each idle line whose head is
// among them. A run ends before a row that another transaction has locked.
func pickRuns(l *schema.Layout) string {
	id := l.Q(schema.RoleID)
	key := l.Q(schema.RoleKey)
	at := "0"
	if l.Has(schema.RoleRetryAfter) {
		at = "t." + l.Q(schema.RoleRetryAfter)
	}
	first := fmt.Sprintf("SELECT t.%s AS id, t.%s AS line, %s AS at FROM %s WHERE %s ORDER BY %s LIMIT :scan",
		id, key, at, byClaimIndex(l), where(l.Mine("t"), due(l, "t"), aboveFloor(l, "t"), unleased(l, "t")), claimOrder(l, "t"))
	same := "o." + key + " = k.line"
	lock := fmt.Sprintf("SELECT 1 FROM %s WHERE t.%s = r.id AND %s%s", byID(l), id, where(l.Mine("t"), due(l, "t"), unleased(l, "t")), skipLocked)
	return fmt.Sprintf("WITH settle_first AS (%s) "+
		"SELECT u.id AS settle_id FROM (SELECT h.*, MIN(h.got) OVER (PARTITION BY h.line ORDER BY h.at, h.id) AS unbroken FROM (SELECT r.*, (%s) IS NOT NULL AS got FROM ("+
		"SELECT c.* FROM settle_first AS c WHERE c.line IS NULL OR c.line IN ("+
		"SELECT k.line FROM (SELECT DISTINCT d.line FROM settle_first AS d WHERE d.line IS NOT NULL) AS k WHERE %s AND %s IN (SELECT i.id FROM settle_first AS i)) "+
		"ORDER BY c.at, c.id LIMIT :limit) AS r) AS h) AS u WHERE u.got AND (u.line IS NULL OR u.unbroken)", first, lock, lineIdle(l, same), lineHead(l, same))
}

// pickKeys examines the head of every line. It is the fallback when the first due rows all belong to
// keys with a row in flight.
func pickKeys(l *schema.Layout) string {
	id := l.Q(schema.RoleID)
	key := l.Q(schema.RoleKey)
	// With GROUP BY on a prefix of the index, the servers jump from key to key. With DISTINCT they
	// read every row.
	lines := fmt.Sprintf("SELECT t.%s AS line FROM %s AS t WHERE %s GROUP BY %s", key, l.Ref(), where(l.Mine("t"), "t."+key+" IS NOT NULL"),
		listOf(l, "t.%s", schema.RoleGroup, schema.RoleProcessedAt, schema.RoleKey))
	same := "o." + key + " = k.line"
	heads := fmt.Sprintf("SELECT t.%s AS settle_id FROM (%s) AS k STRAIGHT_JOIN %s AS t ON t.%s = %s WHERE %s ORDER BY %s LIMIT :limit",
		id, lines, l.Ref(), id, lineHead(l, same), where(due(l, "t"), unleased(l, "t"), lineIdle(l, same)), claimOrder(l, "t"))
	if !l.Runs {
		return heads
	}
	// An outbox also needs the rows without a key, because a key's rows can wait for hours.
	keyless := fmt.Sprintf("SELECT t.%s FROM %s AS t WHERE %s ORDER BY %s LIMIT :limit",
		id, l.Ref(), where(l.Mine("t"), "t."+key+" IS NULL", due(l, "t"), unleased(l, "t")), claimOrder(l, "t"))
	return fmt.Sprintf("(%s) UNION ALL (%s) LIMIT :limit", heads, keyless)
}
