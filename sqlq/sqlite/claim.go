package sqlite

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"unicode/utf8"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the queries that find rows. Each scans the index of schema.go in claim order and
// stops when it has enough rows, so its cost does not grow with the backlog. An OR or a sort would
// keep SQLite from scanning the index in order, so NULLs and priorities get separate queries. In a
// FIFO queue, a line is the rows of one key, or the whole queue if it has no keys.
//
// Each LIMIT parameter has a + before it. Without it, SQLite prepares the statement again whenever
// the value changes.

// Claim leases several rows with one statement. RETURNING does not keep their order.
func (dialect) Claim(l *schema.Layout) schema.Claim {
	switch {
	case !l.FIFO:
		// RETURNING needs a temporary table and a statement journal. For one row, a second statement
		// is cheaper.
		fields := l.FieldsWith("t", map[schema.Role]string{schema.RoleAttempt: schema.ClaimedAttempt(l, "t."), schema.RoleLockedUntil: leaseEnd})
		return schema.Claim{
			Rows:   claim(l, selectDueIDs(l, unleased(l, "t"))),
			Single: selectDue(l, unleased(l, "t"), fields...), WriteSingle: update(l, ":attempt", ":token", "= :id"),
		}
	case !l.Has(schema.RoleKey):
		return schema.Claim{Rows: claim(l, pickLine(l))}
	default:
		return schema.Claim{Rows: claim(l, pickHeads(l)), Second: claim(l, pickKeys(l))}
	}
}

// claim leases the rows whose ids a query returns.
func claim(l *schema.Layout, ids string) string {
	return update(l, schema.ClaimedAttempt(l, ""), leaseEnd, "IN ("+ids+")") + " RETURNING " + l.Fields("")
}

const leaseEnd = ":now + :lease"

// update writes an attempt and a token to the rows whose id meets a condition.
func update(l *schema.Layout, attempt, token, condition string) string {
	set := l.Q(schema.RoleLockedUntil) + " = " + token
	if l.Has(schema.RoleAttempt) {
		set = fmt.Sprintf("%s = %s, %s", l.Q(schema.RoleAttempt), attempt, set)
	}
	return fmt.Sprintf("UPDATE %s SET %s WHERE %s %s", l.Ref(), schema.RecordClaim(l, "")+set, l.Q(schema.RoleID), condition)
}

// unleased returns the condition that a row has no active lease.
func unleased(l *schema.Layout, alias string) string {
	if !l.Has(schema.RoleLockedUntil) {
		return ""
	}
	c := alias + "." + l.Q(schema.RoleLockedUntil)
	return fmt.Sprintf("(%s IS NULL OR %s <= :now)", c, c)
}

// claimOrder returns the ORDER BY list of claims within one priority.
func claimOrder(l *schema.Layout, alias string) string {
	id := alias + "." + l.Q(schema.RoleID)
	if l.Has(schema.RoleRetryAfter) {
		return alias + "." + l.Q(schema.RoleRetryAfter) + ", " + id
	}
	return id
}

func where(conditions ...string) string {
	var all []string
	for _, c := range conditions {
		if c != "" {
			all = append(all, c)
		}
	}
	return strings.Join(all, " AND ")
}

// selectDueIDs selects the ids of up to :limit due rows in claim order. also is an extra condition.
func selectDueIDs(l *schema.Layout, also string) string {
	return selectDue(l, also, "t."+l.Q(schema.RoleID))
}

// selectDue is like selectDueIDs, but selects exprs under the names a, b and so on.
//
// If RetryAfter may be NULL, one index search finds either the NULLs or the other rows, so there is a
// query for each. Priorities are searched one by one, so that the delayed rows of a high priority are
// not scanned.
func selectDue(l *schema.Layout, also string, exprs ...string) string {
	var columns, names []string
	for i, e := range exprs {
		name := string(rune('a' + i))
		columns = append(columns, e+" AS "+name)
		names = append(names, name)
	}
	from := l.Ref() + " AS t"
	end := " ORDER BY " + claimOrder(l, "t") + " LIMIT +:limit"
	level := ""
	with := ""
	if l.Has(schema.RolePriority) {
		with = levels(l)
		from = "settle_levels AS v CROSS JOIN " + from
		// The index provides the order. Without the likelihood, SQLite would ignore the index if
		// statistics say that most rows have the same priority.
		level = "likelihood(t." + l.Q(schema.RolePriority) + " IS v.p, 0.001)"
		end = " LIMIT +:limit"
	}
	query := func(when string, more ...string) string {
		return fmt.Sprintf("%sSELECT %s FROM %s WHERE %s%s", with, strings.Join(append(columns, more...), ", "), from,
			where(l.Mine("t"), level, when, also), end)
	}
	if !l.Has(schema.RoleRetryAfter) || l.Column(schema.RoleRetryAfter).NotNull {
		return query(due(l, "t"))
	}
	c := "t." + l.Q(schema.RoleRetryAfter)
	both := "SELECT %s FROM (SELECT * FROM (%s) UNION ALL SELECT * FROM (%s)%s LIMIT +:limit)"
	last := ""
	var more []string
	if level != "" { // each query is in order, but their union must be sorted
		more = []string{"v.p AS settle_level", c + " AS settle_due", "t." + l.Q(schema.RoleID) + " AS settle_id"}
		last = " ORDER BY settle_level DESC, settle_due, settle_id"
	}
	return fmt.Sprintf(both, strings.Join(names, ", "), query(c+" IS NULL", more...), query(c+" <= "+dueBy(l), more...), last)
}

// due returns the condition that a row is due. If RetryAfter may be NULL, the plus signs make SQLite
// use the index only for its order.
func due(l *schema.Layout, alias string) string {
	if !l.Has(schema.RoleRetryAfter) {
		return ""
	}
	if alias != "" {
		alias += "."
	}
	c := alias + l.Q(schema.RoleRetryAfter)
	if l.Column(schema.RoleRetryAfter).NotNull {
		return c + " <= " + dueBy(l)
	}
	return fmt.Sprintf("(+%s IS NULL OR +%s <= %s)", c, c, dueBy(l))
}

// dueBy returns the time up to which rows are due.
func dueBy(l *schema.Layout) string {
	if l.Early() {
		return ":now + :delay"
	}
	return ":now"
}

// levels returns a WITH clause that lists the priorities in use, highest first. Each costs one index
// search.
func levels(l *schema.Layout) string {
	p := l.Q(schema.RolePriority)
	return fmt.Sprintf("WITH RECURSIVE settle_levels(p) AS NOT MATERIALIZED ("+
		"SELECT (SELECT t.%s FROM %s AS t WHERE %s ORDER BY t.%s DESC LIMIT 1) "+
		"UNION ALL SELECT (SELECT t.%s FROM %s AS t WHERE %s AND t.%s < w.p ORDER BY t.%s DESC LIMIT 1) FROM settle_levels AS w WHERE w.p IS NOT NULL) ",
		p, l.Ref(), l.Mine("t"), p,
		p, l.Ref(), l.Mine("t"), p, p)
}

// lineBusy returns the condition that a row of the same line is in flight.
func lineBusy(l *schema.Layout, sameLine string) string {
	return fmt.Sprintf("EXISTS (SELECT 1 FROM %s AS o WHERE %s)", l.Ref(),
		where(l.Mine("o"), sameLine, "o."+l.Q(schema.RoleLockedUntil)+" > :now"))
}

// pickLine selects the head of a FIFO queue without keys, if no row is in flight.
func pickLine(l *schema.Layout) string {
	id := "t." + l.Q(schema.RoleID)
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s LIMIT min(:limit, 1)", id, l.Ref(),
		where(id+" = "+lineHead(l, ""), l.Mine("t"), due(l, "t"), "NOT "+lineBusy(l, "")))
}

// lineHead returns a subquery for the id of the first row of a line.
func lineHead(l *schema.Layout, sameLine string) string {
	return fmt.Sprintf("(SELECT o.%s FROM %s AS o WHERE %s ORDER BY %s LIMIT 1)", l.Q(schema.RoleID), l.Ref(),
		where(l.Mine("o"), sameLine), claimOrder(l, "o"))
}

// pickHeads selects, from the first :scan due rows, those that head an idle line or have no key.
func pickHeads(l *schema.Layout) string {
	id := l.Q(schema.RoleID)
	key := l.Q(schema.RoleKey)
	first := fmt.Sprintf("SELECT t.%s AS id, t.%s AS line FROM %s AS t WHERE %s ORDER BY %s LIMIT +:scan",
		id, key, l.Ref(), where(l.Mine("t"), due(l, "t"), unleased(l, "t")), claimOrder(l, "t"))
	if l.Runs {
		return pickRuns(l, first)
	}
	same := "o." + key + " = c.line"
	return fmt.Sprintf("SELECT c.id FROM (%s) AS c WHERE c.line IS NULL OR (c.id = %s AND NOT %s) LIMIT +:limit",
		first, lineHead(l, same), lineBusy(l, same))
}

// pickRuns selects, from the first due rows, the leading rows of each idle line whose head is among
// them.
func pickRuns(l *schema.Layout, first string) string {
	same := "o." + l.Q(schema.RoleKey) + " = k.line"
	return fmt.Sprintf("WITH settle_first AS MATERIALIZED (SELECT f.id, f.line, row_number() OVER () AS n FROM (%s) AS f) "+
		"SELECT c.id FROM settle_first AS c WHERE c.line IS NULL OR c.line IN (SELECT k.line FROM (SELECT DISTINCT d.line FROM settle_first AS d WHERE d.line IS NOT NULL) AS k "+
		"WHERE NOT %s AND %s IN (SELECT i.id FROM settle_first AS i)) ORDER BY c.n LIMIT +:limit",
		first, lineBusy(l, same), lineHead(l, same))
}

// pickKeys examines the head of every line. It is the fallback when the first due rows all belong to
// keys with a row in flight.
func pickKeys(l *schema.Layout) string {
	id := l.Q(schema.RoleID)
	key := l.Q(schema.RoleKey)
	next := func(more string) string {
		return fmt.Sprintf("(SELECT t.%s FROM %s AS t WHERE %s ORDER BY t.%s LIMIT 1)", key, l.Ref(), where(l.Mine("t"), more), key)
	}
	same := "o." + key + " = k.line"
	heads := fmt.Sprintf("WITH RECURSIVE settle_lines(line) AS NOT MATERIALIZED (SELECT %s UNION ALL SELECT %s FROM settle_lines AS k WHERE k.line IS NOT NULL) "+
		"SELECT t.%s FROM settle_lines AS k CROSS JOIN %s AS t WHERE t.%s = %s AND %s ORDER BY %s LIMIT +:limit",
		next("t."+key+" IS NOT NULL"), next("t."+key+" > k.line"),
		id, l.Ref(), id, lineHead(l, same), where(due(l, "t"), unleased(l, "t"), "NOT "+lineBusy(l, same)), claimOrder(l, "t"))
	if l.Runs {
		return fmt.Sprintf("SELECT * FROM (%s) UNION ALL %s LIMIT +:limit", heads, pickKeyless(l))
	}
	return heads
}

// maxKeylessScan is the number of due rows that pickKeyless examines. No index lists the rows without a key.
const maxKeylessScan = 20_000

// pickKeyless selects rows without a key. An outbox needs it, because a key's rows can wait for hours.
func pickKeyless(l *schema.Layout) string {
	return fmt.Sprintf("SELECT c.id FROM (SELECT t.%s AS id, t.%s AS line FROM %s AS t WHERE %s ORDER BY %s LIMIT %d) AS c WHERE c.line IS NULL",
		l.Q(schema.RoleID), l.Q(schema.RoleKey), l.Ref(), where(l.Mine("t"), due(l, "t"), unleased(l, "t")), claimOrder(l, "t"), maxKeylessScan)
}

// maxDueScan is the number of due rows that Due examines.
const maxDueScan = 1000

// Due implements schema.Dialect. It selects the earlier of two times: when the lease of a due row
// ends, and when the first delayed row becomes due.
func (dialect) Due(l *schema.Layout) string {
	freed := "0"
	if l.Has(schema.RoleLockedUntil) {
		freed = "coalesce(t." + l.Q(schema.RoleLockedUntil) + ", 0)"
	}
	parts := []string{strings.ReplaceAll(selectDue(l, "", freed), ":limit", fmt.Sprint(maxDueScan))}
	if l.Has(schema.RoleLockedUntil) { // a free row may follow more than maxDueScan leased ones
		parts = append(parts, strings.ReplaceAll(selectDue(l, unleased(l, "t"), "0"), ":limit", "1"))
	}
	if l.Has(schema.RoleRetryAfter) {
		c := "t." + l.Q(schema.RoleRetryAfter)
		delayed := fmt.Sprintf("%s > :now AND %[1]s <= %s", c, maxInteger)
		later := fmt.Sprintf("SELECT %s AS a FROM %s AS t WHERE %s AND %s ORDER BY %s LIMIT 1", c, l.Ref(), l.Mine("t"), delayed, claimOrder(l, "t"))
		if l.Has(schema.RolePriority) {
			level := fmt.Sprintf("(SELECT %s FROM %s AS t WHERE %s AND t.%s IS v.p AND %s ORDER BY %s LIMIT 1)",
				c, l.Ref(), l.Mine("t"), l.Q(schema.RolePriority), delayed, claimOrder(l, "t"))
			later = levels(l) + fmt.Sprintf("SELECT %s AS a FROM settle_levels AS v LIMIT %d", level, maxDueScan)
		}
		parts = append(parts, later)
	}
	for i, p := range parts {
		parts[i] = "SELECT a FROM (" + p + ")"
	}
	return fmt.Sprintf("SELECT min(a) - :now, min(a) FILTER (WHERE a > :now) - :now FROM (%s)", strings.Join(parts, " UNION ALL "))
}

// Stirring implements schema.Dialect. It searches each group for one row that is due, or whose time is text.
func (dialect) Stirring(l *schema.Layout) string {
	l = l.InRound("s.value")
	found := "(" + strings.ReplaceAll(selectDue(l, "", "1"), ":limit", "1") + ") IS NOT NULL"
	if l.Has(schema.RoleRetryAfter) {
		found += " OR EXISTS (" + selectTextDue(l, "1") + ")"
	}
	return "SELECT s.key FROM json_each(:groups) AS s WHERE " + found
}

// Peek implements schema.Dialect.
func (dialect) Peek(l *schema.Layout, _ bool) []string {
	switch {
	case !l.FIFO:
		return []string{selectDueIDs(l, unleased(l, "t"))}
	case !l.Has(schema.RoleKey):
		return []string{pickLine(l)}
	default:
		return []string{pickHeads(l), pickKeys(l)}
	}
}

// Among implements schema.Dialect.
func (dialect) Among(_ *schema.Layout, id string) string {
	return id + " IN (SELECT CASE e.type WHEN 'object' THEN coalesce(unhex(e.value ->> 'blob'), CAST(unhex(e.value ->> 'text') AS TEXT)) ELSE e.value END " +
		"FROM json_each(:among) AS e WHERE e.type <> 'null')"
}

// List implements schema.Dialect. It returns JSON, because a column may hold ids of several types.
func (dialect) List(values []any) any {
	all := make([]any, len(values))
	for i, v := range values {
		all[i] = listValue(v)
	}
	text, _ := json.Marshal(all) // the results of listValue cannot fail
	return string(text)
}

// listValue encodes a value for Among. A value that JSON would alter becomes hexadecimal, in an
// object that names its type.
func listValue(value any) any {
	switch v := value.(type) {
	case nil, int64:
		return v
	case float64:
		if !math.IsInf(v, 0) && !math.IsNaN(v) {
			return v
		}
	case []byte:
		return map[string]string{"blob": hex.EncodeToString(v)}
	case string:
		if !utf8.ValidString(v) || strings.ContainsRune(v, 0) {
			return map[string]string{"text": hex.EncodeToString([]byte(v))}
		}
	}
	return fmt.Sprint(value)
}

// Candidates implements schema.Dialect.
func (dialect) Candidates(l *schema.Layout, lock string) string {
	return selectDue(l, lock+" NOT IN (SELECT value FROM json_each(:held))", "t."+l.Q(schema.RoleID), lock)
}

// ClaimOne implements schema.Dialect.
func (dialect) ClaimOne(l *schema.Layout) string {
	conditions := where(l.Q(schema.RoleID)+" = :id", l.Mine(""), due(l, ""))
	if !l.Has(schema.RoleAttempt) {
		return fmt.Sprintf("SELECT %s FROM %s WHERE %s", l.Fields(""), l.Ref(), conditions)
	}
	c := l.Q(schema.RoleAttempt)
	return fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s RETURNING %s", l.Ref(), c, dialect{}.NextAttempt(l.Column(schema.RoleAttempt), c), conditions, l.Fields(""))
}
