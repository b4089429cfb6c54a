package sqlite

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"unicode/utf8"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is the SQL that finds rows. All of it walks the index of schema.go in the order
// of claims and ends as soon as it has enough, so that it costs the same however
// many rows wait. SQLite walks an index only if the query has nothing in its way; that is why
// NULLs and priorities get queries of their own instead of an OR or a sort.
//
// A parameter of a LIMIT has a + before it. Without that SQLite prepares the statement anew whenever the value is another.

// Claim takes several rows in one statement. Its RETURNING keeps no order.
func (dialect) Claim(l *engine.Layout) engine.Claim {
	switch {
	case !l.FIFO:
		// For RETURNING it makes a table of the rows and a journal of the statement. With one row that costs more than a second statement.
		fields := l.FieldsWith("t", map[engine.Role]string{engine.RoleAttempt: nextAttempt(l, "t."), engine.RoleLockedUntil: leaseEnd})
		return engine.Claim{
			Rows:   claim(l, pick(l, free(l, "t"))),
			Single: pickColumns(l, free(l, "t"), fields...), WriteSingle: update(l, ":attempt", ":token", "= :id"),
		}
	case !l.Has(engine.RoleKey):
		return engine.Claim{Rows: claim(l, pickLine(l))}
	default:
		return engine.Claim{Rows: claim(l, pickHeads(l)), Second: claim(l, pickKeys(l))}
	}
}

// claim takes the rows whose ids a query returns.
func claim(l *engine.Layout, ids string) string {
	return update(l, nextAttempt(l, ""), leaseEnd, "IN ("+ids+")") + " RETURNING " + l.Fields("")
}

const leaseEnd = ":now + :lease"

// nextAttempt is what a claim makes of the attempt of a row. The prefix stands before the column.
func nextAttempt(l *engine.Layout, prefix string) string {
	return dialect{}.NextAttempt(l.Column(engine.RoleAttempt), prefix+l.Q(engine.RoleAttempt))
}

// update writes an attempt and a token to the rows of whose id a condition holds.
func update(l *engine.Layout, attempt, token, condition string) string {
	set := l.Q(engine.RoleLockedUntil) + " = " + token
	if l.Has(engine.RoleAttempt) {
		set = fmt.Sprintf("%s = %s, %s", l.Q(engine.RoleAttempt), attempt, set)
	}
	return fmt.Sprintf("UPDATE %s SET %s WHERE %s %s", l.Ref(), set, l.Q(engine.RoleID), condition)
}

// free is the condition that nobody holds a row.
func free(l *engine.Layout, alias string) string {
	if !l.Has(engine.RoleLockedUntil) {
		return ""
	}
	c := alias + "." + l.Q(engine.RoleLockedUntil)
	return fmt.Sprintf("(%s IS NULL OR %s <= :now)", c, c)
}

// order is the order of claims among rows of one priority.
func order(l *engine.Layout, alias string) string {
	id := alias + "." + l.Q(engine.RoleID)
	if l.Has(engine.RoleRetryAfter) {
		return alias + "." + l.Q(engine.RoleRetryAfter) + ", " + id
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

// pick selects the ids of up to :limit rows that are due, in the order of
// claims, under one more condition.
func pick(l *engine.Layout, also string) string {
	return pickColumns(l, also, "t."+l.Q(engine.RoleID))
}

// pickColumns selects expressions over those rows, under the names a, b, ...
//
// If RetryAfter may be NULL, an index serves the NULLs or the others but not
// both at once, so there is a query for each. With priorities the rows are
// looked for level by level, so that delayed ones of a high priority need not be walked over.
func pickColumns(l *engine.Layout, also string, exprs ...string) string {
	var columns, names []string
	for i, e := range exprs {
		name := string(rune('a' + i))
		columns, names = append(columns, e+" AS "+name), append(names, name)
	}
	from, end := l.Ref()+" AS t", " ORDER BY "+order(l, "t")+" LIMIT +:limit"
	level, with := "", ""
	if l.Has(engine.RolePriority) {
		with, from = levels(l), "settle_levels AS v CROSS JOIN "+from
		// The order is that of the index. If statistics say that most rows have one priority, SQLite would do without it, but for the likelihood.
		level, end = "likelihood(t."+l.Q(engine.RolePriority)+" IS v.p, 0.001)", " LIMIT +:limit"
	}
	query := func(when string, more ...string) string {
		return fmt.Sprintf("%sSELECT %s FROM %s WHERE %s%s", with, strings.Join(append(columns, more...), ", "), from,
			where(l.Mine("t"), level, when, also), end)
	}
	if !l.Has(engine.RoleRetryAfter) || l.Column(engine.RoleRetryAfter).NotNull {
		return query(due(l, "t"))
	}
	c := "t." + l.Q(engine.RoleRetryAfter)
	both, last := "SELECT %s FROM (SELECT * FROM (%s) UNION ALL SELECT * FROM (%s)%s LIMIT +:limit)", ""
	var more []string
	if level != "" { // each query has its rows in order; together they have to be sorted
		more = []string{"v.p AS settle_level", c + " AS settle_due", "t." + l.Q(engine.RoleID) + " AS settle_id"}
		last = " ORDER BY settle_level DESC, settle_due, settle_id"
	}
	return fmt.Sprintf(both, strings.Join(names, ", "), query(c+" IS NULL", more...), query(c+" <= "+dueBy(l), more...), last)
}

// due is the condition that a row is due. If NULLs are among them, an index
// serves no more than the order: the plus signs keep it to that.
func due(l *engine.Layout, alias string) string {
	if !l.Has(engine.RoleRetryAfter) {
		return ""
	}
	if alias != "" {
		alias += "."
	}
	c := alias + l.Q(engine.RoleRetryAfter)
	if l.Column(engine.RoleRetryAfter).NotNull {
		return c + " <= " + dueBy(l)
	}
	return fmt.Sprintf("(+%s IS NULL OR +%s <= %s)", c, c, dueBy(l))
}

// dueBy is the time up to which rows are due.
func dueBy(l *engine.Layout) string {
	if l.Early() {
		return ":now + :delay"
	}
	return ":now"
}

// levels is the list of the priorities that rows have, the highest first, found by a
// search for each.
func levels(l *engine.Layout) string {
	p := l.Q(engine.RolePriority)
	return fmt.Sprintf("WITH RECURSIVE settle_levels(p) AS NOT MATERIALIZED ("+
		"SELECT (SELECT t.%s FROM %s AS t WHERE %s ORDER BY t.%s DESC LIMIT 1) "+
		"UNION ALL SELECT (SELECT t.%s FROM %s AS t WHERE %s AND t.%s < w.p ORDER BY t.%s DESC LIMIT 1) FROM settle_levels AS w WHERE w.p IS NOT NULL) ",
		p, l.Ref(), l.Mine("t"), p,
		p, l.Ref(), l.Mine("t"), p, p)
}

// held is the condition that a row of the same line is in work.
func held(l *engine.Layout, sameLine string) string {
	return fmt.Sprintf("EXISTS (SELECT 1 FROM %s AS o WHERE %s)", l.Ref(),
		where(l.Mine("o"), sameLine, "o."+l.Q(engine.RoleLockedUntil)+" > :now"))
}

// pickLine selects the head of a FIFO queue without keys, if none of it is in work.
func pickLine(l *engine.Layout) string {
	id := "t." + l.Q(engine.RoleID)
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s LIMIT min(:limit, 1)", id, l.Ref(),
		where(id+" = "+head(l, ""), l.Mine("t"), due(l, "t"), "NOT "+held(l, "")))
}

// head is the id of the first row of a line.
func head(l *engine.Layout, sameLine string) string {
	return fmt.Sprintf("(SELECT o.%s FROM %s AS o WHERE %s ORDER BY %s LIMIT 1)", l.Q(engine.RoleID), l.Ref(),
		where(l.Mine("o"), sameLine), order(l, "o"))
}

// pickHeads looks among the first rows that are due for those that are the first
// of their key, or have none.
func pickHeads(l *engine.Layout) string {
	id, key := l.Q(engine.RoleID), l.Q(engine.RoleKey)
	first := fmt.Sprintf("SELECT t.%s AS id, t.%s AS line FROM %s AS t WHERE %s ORDER BY %s LIMIT +:scan",
		id, key, l.Ref(), where(l.Mine("t"), due(l, "t"), free(l, "t")), order(l, "t"))
	if l.Runs {
		return runs(l, first)
	}
	same := "o." + key + " = c.line"
	return fmt.Sprintf("SELECT c.id FROM (%s) AS c WHERE c.line IS NULL OR (c.id = %s AND NOT %s) LIMIT +:limit",
		first, head(l, same), held(l, same))
}

// runs selects, of the first rows that are due, those of every line whose head is among them and that
// has none in work: they are the beginning of that line.
func runs(l *engine.Layout, first string) string {
	same := "o." + l.Q(engine.RoleKey) + " = k.line"
	return fmt.Sprintf("WITH settle_first AS MATERIALIZED (SELECT f.id, f.line, row_number() OVER () AS n FROM (%s) AS f) "+
		"SELECT c.id FROM settle_first AS c WHERE c.line IS NULL OR c.line IN (SELECT k.line FROM (SELECT DISTINCT d.line FROM settle_first AS d WHERE d.line IS NOT NULL) AS k "+
		"WHERE NOT %s AND %s IN (SELECT i.id FROM settle_first AS i)) ORDER BY c.n LIMIT +:limit",
		first, held(l, same), head(l, same))
}

// pickKeys looks at the first row of every key. It is for when the first rows
// that are due are all of keys that have one in work.
func pickKeys(l *engine.Layout) string {
	id, key := l.Q(engine.RoleID), l.Q(engine.RoleKey)
	next := func(more string) string {
		return fmt.Sprintf("(SELECT t.%s FROM %s AS t WHERE %s ORDER BY t.%s LIMIT 1)", key, l.Ref(), where(l.Mine("t"), more), key)
	}
	same := "o." + key + " = k.line"
	return fmt.Sprintf("WITH RECURSIVE settle_lines(line) AS NOT MATERIALIZED (SELECT %s UNION ALL SELECT %s FROM settle_lines AS k WHERE k.line IS NOT NULL) "+
		"SELECT t.%s FROM settle_lines AS k CROSS JOIN %s AS t WHERE t.%s = %s AND %s ORDER BY %s LIMIT +:limit",
		next("t."+key+" IS NOT NULL"), next("t."+key+" > k.line"),
		id, l.Ref(), id, head(l, same), where(due(l, "t"), free(l, "t"), "NOT "+held(l, same)), order(l, "t"))
}

// maxLooks is how many rows that are due a look for the next time examines.
const maxLooks = 1000

// Due is the smaller of two times: when the first of the rows that are due is
// free, and when the first of the others is due.
func (dialect) Due(l *engine.Layout) string {
	freed := "0"
	if l.Has(engine.RoleLockedUntil) {
		freed = "coalesce(t." + l.Q(engine.RoleLockedUntil) + ", 0)"
	}
	parts := []string{strings.ReplaceAll(pickColumns(l, "", freed), ":limit", fmt.Sprint(maxLooks))}
	if l.Has(engine.RoleLockedUntil) { // one behind more rows in work than that
		parts = append(parts, strings.ReplaceAll(pickColumns(l, free(l, "t"), "0"), ":limit", "1"))
	}
	if l.Has(engine.RoleRetryAfter) {
		c := "t." + l.Q(engine.RoleRetryAfter)
		later := fmt.Sprintf("SELECT %s AS a FROM %s AS t WHERE %s AND %s > :now ORDER BY %s LIMIT 1", c, l.Ref(), l.Mine("t"), c, order(l, "t"))
		if l.Has(engine.RolePriority) {
			level := fmt.Sprintf("(SELECT %s FROM %s AS t WHERE %s AND t.%s IS v.p AND %s > :now ORDER BY %s LIMIT 1)",
				c, l.Ref(), l.Mine("t"), l.Q(engine.RolePriority), c, order(l, "t"))
			later = levels(l) + fmt.Sprintf("SELECT %s AS a FROM settle_levels AS v LIMIT %d", level, maxLooks)
		}
		parts = append(parts, later)
	}
	for i, p := range parts {
		parts[i] = "SELECT a FROM (" + p + ")"
	}
	return fmt.Sprintf("SELECT min(a) - :now, min(a) FILTER (WHERE a > :now) - :now FROM (%s)", strings.Join(parts, " UNION ALL "))
}

// Stirring implements engine.Dialect: it picks a row of each group.
func (dialect) Stirring(l *engine.Layout) string {
	first := strings.ReplaceAll(pickColumns(l.InRound("s.value"), "", "1"), ":limit", "1")
	return fmt.Sprintf("SELECT s.key FROM json_each(:groups) AS s WHERE (%s) IS NOT NULL", first)
}

// Peek implements engine.Dialect.
func (dialect) Peek(l *engine.Layout, _ bool) []string {
	switch {
	case !l.FIFO:
		return []string{pick(l, free(l, "t"))}
	case !l.Has(engine.RoleKey):
		return []string{pickLine(l)}
	default:
		return []string{pickHeads(l), pickKeys(l)}
	}
}

// Among implements engine.Dialect.
func (dialect) Among(_ *engine.Layout, id string) string {
	return id + " IN (SELECT CASE e.type WHEN 'object' THEN coalesce(unhex(e.value ->> 'blob'), CAST(unhex(e.value ->> 'text') AS TEXT)) ELSE e.value END " +
		"FROM json_each(:among) AS e WHERE e.type <> 'null')"
}

// List implements engine.Dialect: in JSON. A column may hold ids of several types.
func (dialect) List(values []any) any {
	all := make([]any, len(values))
	for i, v := range values {
		all[i] = listed(v)
	}
	text, _ := json.Marshal(all) // of what listed returns it cannot fail
	return string(text)
}

// listed is a value as Among reads it. What JSON would change is in hexadecimal, in an object that names its type.
func listed(value any) any {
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

// Candidates implements engine.Dialect.
func (dialect) Candidates(l *engine.Layout, lock string) string {
	return pickColumns(l, lock+" NOT IN (SELECT value FROM json_each(:held))", "t."+l.Q(engine.RoleID), lock)
}

// Take implements engine.Dialect.
func (dialect) ClaimOne(l *engine.Layout) string {
	conditions := where(l.Q(engine.RoleID)+" = :id", l.Mine(""), due(l, ""))
	if !l.Has(engine.RoleAttempt) {
		return fmt.Sprintf("SELECT %s FROM %s WHERE %s", l.Fields(""), l.Ref(), conditions)
	}
	c := l.Q(engine.RoleAttempt)
	return fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s RETURNING %s", l.Ref(), c, dialect{}.NextAttempt(l.Column(engine.RoleAttempt), c), conditions, l.Fields(""))
}
