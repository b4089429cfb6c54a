package postgres

import (
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is the SQL that finds rows. All of it walks an index in the order of
// claims and ends as soon as it has enough, so that it costs the same however
// many rows wait. Rows are picked in an array, which the server computes once, because a
// join may pick again and take more than it should, or read all of the table.

// Claim implements engine.Dialect.
func (dialect) Claim(l *engine.Layout) engine.Claim {
	switch {
	case !l.FIFO:
		return engine.Claim{Rows: take(l, picked(l, free(l, "t")))}
	case !l.Has(engine.RoleKey):
		return engine.Claim{Guard: guard(l), Rows: take(l, query{text: pickLine(l)})}
	default:
		return engine.Claim{Guard: guard(l), Rows: take(l, query{text: pickHeads(l)}), Second: take(l, query{text: pickKeys(l)})}
	}
}

// take is the claim of the rows whose ids a query returns.
func take(l *engine.Layout, ids query) string {
	set := fmt.Sprintf("%s = %s", l.Q(engine.RoleLockedUntil), later(l, engine.RoleLockedUntil, ":lease"))
	if l.Has(engine.RoleAttempt) {
		set = fmt.Sprintf("%s = %s, %s", l.Q(engine.RoleAttempt), dialect{}.NextAttempt(l.Column(engine.RoleAttempt), "t."+l.Q(engine.RoleAttempt)), set)
	}
	fields := l.FieldsWith("t", map[engine.Role]string{ // no token if a trigger has kept the row as it was
		engine.RoleLockedUntil: fmt.Sprintf("CASE WHEN t.%s > %s THEN %s END", l.Q(engine.RoleLockedUntil), nowIn(l.Column(engine.RoleLockedUntil)), l.Out(engine.RoleLockedUntil, "t")),
	})
	return fmt.Sprintf("%sUPDATE %s AS t SET %s WHERE t.%s = ANY(ARRAY(%s)) RETURNING %s", ids.with, l.Ref(), set, l.Q(engine.RoleID), ids.text, strings.Join(fields, ", "))
}

func later(l *engine.Layout, r engine.Role, micros string) string {
	return dialect{}.Later(l.Column(r), micros)
}

// query is a SELECT with what has to stand before the statement it is part of.
type query struct{ with, text string }

func (q query) String() string { return q.with + q.text }

// picked selects the ids of up to :limit rows that are due, in the order of
// claims, and locks the rows.
func picked(l *engine.Layout, also string) query {
	return pick(l, ":limit", also, lock, "t."+l.Q(engine.RoleID)+" AS settle_a")
}

// pick selects expressions over those rows. What one walk over an index cannot
// bring in the order of claims is asked for in parts, one after the other.
func pick(l *engine.Layout, limit, also, locking string, exprs ...string) query {
	limit = limitOf(limit)
	if l.Has(engine.RolePriority) {
		return pickLevels(l, limit, also, locking, exprs)
	}
	columns := strings.Join(exprs, ", ")
	part := func(when, limit string) string {
		return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY %s LIMIT %s%s", columns, l.Ref(),
			where(l.Mine("t"), when, also), order(l, "t"), limit, locking)
	}
	if !l.Has(engine.RoleRetryAfter) {
		return query{text: part(above(l, "t"), limit)}
	}
	at := "t." + l.Q(engine.RoleRetryAfter)
	due := where(at+" <= "+dueBy(l), above(l, "t"))
	if l.Column(engine.RoleRetryAfter).NotNull {
		return query{text: part(due, limit)}
	}
	return parts(part(at+" IS NULL", limit), part(due, rest(limit)))
}

// limitOf is a number or a parameter as a LIMIT has it. The planner is kept from seeing the value of a parameter: a plan for a few rows looks so much
// cheaper than one for any number that it would plan each claim anew, which takes longer than the claim (200 µs to 130; PostgreSQL 18).
func limitOf(limit string) string {
	if strings.HasPrefix(limit, ":") {
		return unseen(limit, "bigint")
	}
	return cast(limit, "bigint")
}

// unseen is a value of a type that the planner does not look at.
func unseen(value, as string) string { return "(SELECT " + cast(value, as) + ")" }

// parts is two picks as one, of which the second takes what the first leaves.
func parts(first, second string) query {
	return query{
		with: fmt.Sprintf("WITH settle_1 AS MATERIALIZED (%s), settle_2 AS MATERIALIZED (%s) ", first, second),
		text: "SELECT * FROM settle_1 UNION ALL SELECT * FROM settle_2",
	}
}

func rest(limit string) string {
	return fmt.Sprintf("greatest(%s - (SELECT count(*) FROM settle_1), 0)", limit)
}

// pickLevels goes through the priorities, the highest first, so that delayed
// rows of a high one need not be walked over. Rows without a priority come last.
func pickLevels(l *engine.Layout, limit, also, locking string, exprs []string) query {
	var names []string
	for _, e := range exprs {
		names = append(names, "r."+e[strings.LastIndexByte(e, ' ')+1:]) // each ends with AS and a name
	}
	priority := l.Q(engine.RolePriority)
	inLevel := func(level, above, order, limit string) string {
		if l.Early() && nulls(l) != "" { // no index serves due then; a round wants one row, and if the first is not due none is
			return fmt.Sprintf("SELECT %s FROM (SELECT t.%s FROM %s AS t WHERE %s ORDER BY %s LIMIT 1) AS t WHERE %s", strings.Join(exprs, ", "),
				l.Q(engine.RoleRetryAfter), l.Ref(), where(l.Mine("t"), "t."+priority+level), order, due(l, "t"))
		}
		return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY %s LIMIT %s%s", strings.Join(exprs, ", "), l.Ref(),
			where(l.Mine("t"), "t."+priority+level, due(l, "t"), above, also), order, limit, locking)
	}
	all := fmt.Sprintf("SELECT %s FROM (%s) AS v CROSS JOIN LATERAL (%s) AS r LIMIT %s", strings.Join(names, ", "),
		levels(l), inLevel(" = v.p", aboveLevel(l), order(l, "t"), limit), limit)
	if l.Column(engine.RolePriority).NotNull {
		return query{text: all}
	}
	return parts(all, inLevel(" IS NULL", "", orderLevel(l), rest(limit)))
}

// levels is the list of the priorities p that rows have, the highest first, with where
// to begin in each: that of :floors, and before it one that is higher than those, if there is one; or
// else all of them, found by a search for each.
func levels(l *engine.Layout) string {
	p, floors := l.Q(engine.RolePriority), cast(cast(":floors", "text"), "jsonb")
	at := func(n int) string {
		return fmt.Sprintf("CAST(e ->> %d AS %s)", n, [...]string{"bigint", "bigint", "text"}[n])
	}
	// The first by the index, and not max: that may be reckoned from all rows.
	highest := func(below string) string {
		return fmt.Sprintf("(SELECT t.%s AS p FROM %s AS t WHERE %s AND t.%s %s ORDER BY t.%s DESC LIMIT 1)", p, l.Ref(), l.Mine("t"), p, below, p)
	}
	return fmt.Sprintf("WITH RECURSIVE settle_levels(p) AS ("+
		"(SELECT CASE WHEN %s IS NULL THEN %s END) "+
		"UNION ALL SELECT %s FROM settle_levels AS o WHERE o.p IS NOT NULL) "+
		"SELECT p, CAST(NULL AS bigint) AS settle_floor, CAST(NULL AS text) AS settle_id FROM settle_levels WHERE p IS NOT NULL "+
		"UNION ALL SELECT n.p, NULL, NULL FROM %s AS n "+
		"UNION ALL SELECT %s, %s, %s FROM jsonb_array_elements(%s) AS e",
		floors, highest("IS NOT NULL"), highest("< o.p"), highest("> CAST("+floors+" -> 0 ->> 0 AS bigint)"), at(0), at(1), at(2), floors)
}

// dueBy is the time up to which rows are due.
func dueBy(l *engine.Layout) string {
	if l.Early() {
		return later(l, engine.RoleRetryAfter, ":delay")
	}
	return nowIn(l.Column(engine.RoleRetryAfter))
}

// due is the condition that a row is due.
func due(l *engine.Layout, alias string) string {
	if !l.Has(engine.RoleRetryAfter) {
		return ""
	}
	c := alias + "." + l.Q(engine.RoleRetryAfter)
	if l.Column(engine.RoleRetryAfter).NotNull {
		return c + " <= " + dueBy(l)
	}
	return fmt.Sprintf("(%s IS NULL OR %s <= %s)", c, c, dueBy(l))
}

// free is the condition that nobody holds a row.
func free(l *engine.Layout, alias string) string {
	if !l.Has(engine.RoleLockedUntil) {
		return ""
	}
	c := alias + "." + l.Q(engine.RoleLockedUntil)
	return fmt.Sprintf("(%s IS NULL OR %s <= %s)", c, c, nowIn(l.Column(engine.RoleLockedUntil)))
}

// order is the order of claims among rows of one priority.
func order(l *engine.Layout, alias string) string {
	id := alias + "." + l.Q(engine.RoleID)
	if !l.Has(engine.RoleRetryAfter) {
		return id
	}
	return alias + "." + l.Q(engine.RoleRetryAfter) + nulls(l) + ", " + id
}

// nulls is where claims have a row without a RetryAfter among those of one priority.
func nulls(l *engine.Layout) string {
	if l.Has(engine.RolePriority) && l.Has(engine.RoleRetryAfter) && !l.Column(engine.RoleRetryAfter).NotNull {
		return " NULLS FIRST"
	}
	return ""
}

// orderLevel is order among rows that have no priority, written so that the server
// knows an index by priority to be in that order.
func orderLevel(l *engine.Layout) string {
	return "t." + l.Q(engine.RolePriority) + " DESC, " + order(l, "t")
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

// checked is where for rows that are known by their ids: no index serves it. So the server looks for the ids by their own,
// whatever it believes of the others. If it believes that no row is due, it would read all that are.
func checked(conditions ...string) string {
	if all := where(conditions...); all != "" {
		return "(" + all + ") IS TRUE"
	}
	return ""
}

// least is an id that comes before all others of its type; empty if there is
// none, so that claims of such a table do without a floor.
func least(l *engine.Layout) string {
	switch l.Column(engine.RoleID).Kind {
	case engine.KindInteger:
		return "-9223372036854775808"
	case engine.KindText:
		return "''"
	case engine.KindUUID:
		return "CAST('00000000-0000-0000-0000-000000000000' AS uuid)"
	}
	return ""
}

// above is the condition that a row does not come before :floor and :floor_id,
// if those are given, in the order of claims.
func above(l *engine.Layout, alias string) string {
	if least(l) == "" {
		return ""
	}
	id := alias + "." + l.Q(engine.RoleID)
	from := fmt.Sprintf("coalesce(%s, %s)", l.In(engine.RoleID, ":floor_id"), least(l))
	if !l.Has(engine.RoleRetryAfter) {
		return id + " >= " + from
	}
	return fmt.Sprintf("(%s.%s, %s) >= (%s, %s)", alias, l.Q(engine.RoleRetryAfter), id, atFloor(l, cast(":floor", "bigint")), from)
}

// atFloor is the time of a floor in microseconds, before all others if there is none. The
// least is one that the server can reckon with.
func atFloor(l *engine.Layout, micros string) string {
	t := l.Column(engine.RoleRetryAfter).Type
	return fmt.Sprintf("CASE WHEN coalesce(%s, -200000000000000000) <= -200000000000000000 THEN '-infinity' ELSE CAST('epoch' AS %s) + greatest(%s, -200000000000000000) * interval '1 microsecond' END", micros, t, micros)
}

// aboveLevel is above for a priority v of levels.
func aboveLevel(l *engine.Layout) string {
	if least(l) == "" || !l.Has(engine.RoleRetryAfter) || !l.Column(engine.RoleRetryAfter).NotNull {
		return ""
	}
	return fmt.Sprintf("(t.%s, t.%s) >= (%s, coalesce(%s, %s))", l.Q(engine.RoleRetryAfter), l.Q(engine.RoleID),
		atFloor(l, "v.settle_floor"), l.In(engine.RoleID, "v.settle_id"), least(l))
}

// guard lets one claim of a FIFO queue go at a time: two that do not see each
// other's rows could take two of a key.
//
// Every release locks the table's name as it is spelled. A table without a Schema also locks its
// full name, which excludes the processes that spell it out.
func guard(l *engine.Layout) string {
	var locks []string
	for _, schema := range slices.Compact([]string{l.Schema, l.Place()}) {
		name := literal("settle fifo " + engine.QuotedName(dialect{}, schema, l.Name) + " ")
		if l.Has(engine.RoleGroup) {
			name = "concat(" + name + ", " + cast(":group", "text") + ")"
		}
		locks = append(locks, "pg_advisory_xact_lock(hashtextextended("+name+", 0))")
	}
	return "SELECT " + strings.Join(locks, ", ")
}

// held is the condition that a row of the same line is in work. The OFFSET keeps the server from making a join of it: if it believes
// that few rows have a key, it would read all that have one, for each line.
func held(l *engine.Layout, sameLine string) string {
	return fmt.Sprintf("EXISTS (SELECT 1 FROM %s AS o WHERE %s OFFSET 0)", l.Ref(),
		where(l.Mine("o"), sameLine, fmt.Sprintf("o.%s > %s", l.Q(engine.RoleLockedUntil), nowIn(l.Column(engine.RoleLockedUntil)))))
}

// head is the id of the first row of a line.
func head(l *engine.Layout, sameLine string) string {
	return fmt.Sprintf("(SELECT o.%s FROM %s AS o WHERE %s ORDER BY %s LIMIT 1)", l.Q(engine.RoleID), l.Ref(),
		where(l.Mine("o"), sameLine), order(l, "o"))
}

// pickLine selects the head of a FIFO queue without keys, if none of it is in work.
func pickLine(l *engine.Layout) string {
	id := "t." + l.Q(engine.RoleID)
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s LIMIT least(%s, 1)%s", id, l.Ref(),
		where(id+" = "+head(l, ""), checked(l.Mine("t"), due(l, "t")), "NOT "+held(l, "")), cast(":limit", "bigint"), lock)
}

// pickHeads looks among the first rows that are due for those that are the first
// of their key, or have none.
func pickHeads(l *engine.Layout) string {
	id, key := l.Q(engine.RoleID), l.Q(engine.RoleKey)
	first := fmt.Sprintf("SELECT t.%s AS id, t.%s AS line FROM %s AS t WHERE %s ORDER BY %s LIMIT %s",
		id, key, l.Ref(), where(l.Mine("t"), due(l, "t"), above(l, "t"), free(l, "t")), order(l, "t"), cast(":scan", "bigint"))
	if l.Runs {
		return runs(l, first)
	}
	line := "o." + key + " = c.line"
	heads := fmt.Sprintf("SELECT c.id FROM (%s) AS c WHERE c.line IS NULL OR (c.id = %s AND NOT %s) LIMIT %s",
		first, head(l, line), held(l, line), cast(":limit", "bigint"))
	return locked(l, heads)
}

// runs takes, of the first rows that are due, those of every line whose head is among them and that
// has none in work: they are the beginning of that line. It ends before a row that somebody else has locked.
//
// The server reads a WITH query in its order, and no further than it has to. An ORDER BY over it would have all read, also if the first rows have no key.
func runs(l *engine.Layout, first string) string {
	line := "o." + l.Q(engine.RoleKey) + " = k.line"
	return fmt.Sprintf("WITH settle_first AS MATERIALIZED (SELECT f.id, f.line, row_number() OVER () AS n FROM (%s) AS f), "+
		"settle_run AS MATERIALIZED (SELECT c.* FROM settle_first AS c WHERE c.line IS NULL OR c.line IN (SELECT k.line FROM (SELECT DISTINCT d.line FROM settle_first AS d WHERE d.line IS NOT NULL) AS k "+
		"WHERE NOT %s AND %s IN (SELECT i.id FROM settle_first AS i)) LIMIT %s), "+
		"settle_got(id) AS MATERIALIZED (%s) "+
		"SELECT u.id FROM (SELECT h.*, bool_and(h.got) OVER (PARTITION BY h.line ORDER BY h.n) AS unbroken "+
		"FROM (SELECT r.*, r.id IN (SELECT g.id FROM settle_got AS g) AS got FROM settle_run AS r) AS h) AS u WHERE u.got AND (u.line IS NULL OR u.unbroken)",
		first, held(l, line), head(l, line), cast(":limit", "bigint"), locked(l, "SELECT r.id FROM settle_run AS r"))
}

// locked locks the rows whose ids a query returns, and returns the ids of those
// that nobody else has locked.
func locked(l *engine.Layout, ids string) string {
	id := "t." + l.Q(engine.RoleID)
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s%s", id, l.Ref(), where(id+" = ANY(ARRAY("+ids+"))", checked(due(l, "t"), free(l, "t"))), lock)
}

// pickKeys looks at the first row of every key. It is for when the first rows
// that are due are all of keys that have one in work.
func pickKeys(l *engine.Layout) string {
	id, key := l.Q(engine.RoleID), l.Q(engine.RoleKey)
	next := func(more string) string {
		return fmt.Sprintf("(SELECT t.%s FROM %s AS t WHERE %s ORDER BY t.%s LIMIT 1)", key, l.Ref(), where(l.Mine("t"), more), key)
	}
	line := "o." + key + " = k.line"
	heads := fmt.Sprintf("WITH RECURSIVE settle_lines(line) AS (SELECT %s UNION ALL SELECT %s FROM settle_lines AS k WHERE k.line IS NOT NULL) "+
		"SELECT t.%s FROM settle_lines AS k CROSS JOIN %s AS t WHERE t.%s = %s AND %s ORDER BY %s LIMIT %s",
		next("t."+key+" IS NOT NULL"), next("t."+key+" > k.line"),
		id, l.Ref(), id, head(l, line), where(checked(due(l, "t"), free(l, "t")), "NOT "+held(l, line)), order(l, "t"), cast(":limit", "bigint"))
	return locked(l, heads)
}

// maxLooks is how many rows that are due a look for the next time examines.
const maxLooks = 1000

// Due is the sooner of two times: when the first of the rows that are due is
// free, and when the first of the others is due.
func (dialect) Due(l *engine.Layout) string {
	freed := "CAST('-infinity' AS timestamptz)"
	if l.Has(engine.RoleLockedUntil) {
		freed = "coalesce(" + instant(l, engine.RoleLockedUntil) + ", '-infinity')"
	}
	looks := []string{pick(l, fmt.Sprint(maxLooks), "", "", freed+" AS settle_a").String()}
	if l.Has(engine.RoleLockedUntil) { // one behind more rows in work than that
		looks = append(looks, pick(l, "1", free(l, "t"), "", "CAST('-infinity' AS timestamptz) AS settle_a").String())
	}
	if l.Has(engine.RoleRetryAfter) {
		at := "t." + l.Q(engine.RoleRetryAfter)
		next := func(level, order string) string {
			return fmt.Sprintf("SELECT %s AS settle_a FROM %s AS t WHERE %s ORDER BY %s LIMIT 1", instant(l, engine.RoleRetryAfter), l.Ref(),
				where(l.Mine("t"), level, at+" > "+dueBy(l)), order)
		}
		switch priority := "t." + l.Q(engine.RolePriority); {
		case !l.Has(engine.RolePriority):
			looks = append(looks, next("", order(l, "t")))
		default:
			looks = append(looks, fmt.Sprintf("SELECT r.settle_a FROM (%s) AS v CROSS JOIN LATERAL (%s) AS r", levels(l), next(priority+" = v.p", order(l, "t"))))
			if !l.Column(engine.RolePriority).NotNull {
				looks = append(looks, next(priority+" IS NULL", orderLevel(l)))
			}
		}
	}
	for i, look := range looks {
		looks[i] = "SELECT settle_a FROM (" + look + ") AS l" + fmt.Sprint(i)
	}
	soon := fmt.Sprintf("least(settle_a, %s + interval '1 hour')", now)
	in := func(which string) string {
		return fmt.Sprintf("CAST(extract(epoch FROM min(greatest(%s, %s))%s - %s) * 1000000 AS bigint)", soon, now, which, now)
	}
	return fmt.Sprintf("SELECT %s, %s FROM (%s) AS a", in(""), in(" FILTER (WHERE settle_a > "+now+")"), strings.Join(looks, " UNION ALL "))
}

// Stirring implements engine.Dialect: it picks a row of each group. The LIMIT of that keeps the server from joining the groups with all of the table.
func (dialect) Stirring(l *engine.Layout) string {
	return fmt.Sprintf("SELECT s.settle_n - 1 FROM jsonb_array_elements_text(%s) WITH ORDINALITY AS s(settle_group, settle_n) CROSS JOIN LATERAL (%s) AS f",
		cast(cast(":groups", "text"), "jsonb"), pick(l.InRound(engine.PerRow("group")), "1", "", "", "1 AS settle_a"))
}

// instant is a time column of a row t as a point in time.
func instant(l *engine.Layout, r engine.Role) string {
	ref := "t." + l.Q(r)
	if zoned(l.Column(r)) {
		return ref
	}
	return "(" + ref + " AT TIME ZONE 'UTC')"
}

// LockRows implements engine.Server.
func (dialect) LockRows(l *engine.Layout, limit string) string {
	return pick(l, limit, "", lock, append(named(l), transaction+" AS settle_transaction")...).String()
}

// Peek implements engine.Dialect.
func (dialect) Peek(l *engine.Layout, hold bool) []string {
	id, locking := l.Out(engine.RoleID, "t"), ""
	if hold {
		locking = lock
	}
	var lines []string
	switch {
	case !l.FIFO:
		return []string{pick(l, ":limit", free(l, "t"), locking, id+" AS settle_a").String()}
	case !l.Has(engine.RoleKey):
		lines = []string{pickLine(l)}
	default:
		lines = []string{pickHeads(l), pickKeys(l)}
	}
	for i, ids := range lines {
		lines[i] = fmt.Sprintf("SELECT %s FROM %s AS t WHERE t.%s = ANY(ARRAY(%s)) ORDER BY %s%s", id, l.Ref(), l.Q(engine.RoleID), ids, order(l, "t"), locking)
	}
	return lines
}

// Among implements engine.Dialect.
func (dialect) Among(l *engine.Layout, id string) string {
	return id + " = ANY(" + listed(l, ":among") + ")"
}

// listed is a list of ids as the column takes them.
func listed(l *engine.Layout, param string) string {
	ids := cast(param, listType(l, "id"))
	if c := l.Column(engine.RoleID); c.Kind != engine.KindInteger {
		ids = cast(ids, c.Type+"[]")
	}
	return ids
}

// named are the fields of a claim under names in their order.
func named(l *engine.Layout) []string {
	fields := l.FieldList("t")
	for i := range fields {
		fields[i] += " AS settle_" + string(rune('a'+i))
	}
	return fields
}

// Seize implements engine.Server: it tries the first row of each name, in order,
// and ends when it has enough locks.
func (dialect) TryLocks(l *engine.Layout, name string) string {
	lockOf := "hashtextextended(" + name + ` COLLATE "C", 0)` // columns may have collations of their own
	candidates := pick(l, ":scan", lockOf+" <> ALL("+cast(":held", "bigint[]")+")", "",
		l.Out(engine.RoleID, "t")+" AS settle_a", lockOf+" AS settle_b")
	return fmt.Sprintf("SELECT r.settle_a, r.settle_b FROM ("+
		"SELECT q.settle_a, q.settle_b, q.settle_n FROM ("+
		"SELECT p.*, row_number() OVER (PARTITION BY p.settle_b ORDER BY p.settle_n) AS settle_first FROM ("+
		"SELECT c.*, row_number() OVER () AS settle_n FROM (%s) AS c) AS p) AS q "+
		"WHERE q.settle_first = 1 ORDER BY q.settle_n OFFSET 0) AS r WHERE pg_try_advisory_lock(r.settle_b) LIMIT %s",
		candidates, cast(":limit", "bigint"))
}

// HeldLocks implements engine.Server. A lock of 64 bits stands in two halves in that view.
func (dialect) HeldLocks() string {
	return "SELECT (CAST(classid AS bigint) << 32) | CAST(objid AS bigint) FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1 AND granted " +
		"AND database = (SELECT oid FROM pg_database WHERE datname = current_database())"
}

// Candidates implements engine.Dialect, for locks in the process: there are none here.
func (dialect) Candidates(*engine.Layout, string) string { return "" }

// Take implements engine.Dialect, see TakeAll.
func (dialect) ClaimOne(*engine.Layout) string { return "" }

// TakeAll implements engine.Server.
func (dialect) ClaimMany(l *engine.Layout) string {
	id := "t." + l.Q(engine.RoleID)
	mine := where(id+" = ANY("+listed(l, ":ids")+")", checked(l.Mine("t"), due(l, "t")))
	if !l.Has(engine.RoleAttempt) {
		return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", l.Fields("t"), l.Ref(), mine)
	}
	attempt := l.Q(engine.RoleAttempt)
	return fmt.Sprintf("UPDATE %s AS t SET %s = %s WHERE %s = ANY(ARRAY(SELECT %s FROM %s AS t WHERE %s%s)) RETURNING %s",
		l.Ref(), attempt, dialect{}.NextAttempt(l.Column(engine.RoleAttempt), "t."+attempt), id, id, l.Ref(), mine, lock, l.Fields("t"))
}

// Columns returns the column names, as (*sql.Rows).Columns does. The engine uses it to check
// a custom claim.
func (r rows) Columns() (names []string, _ error) {
	for _, f := range r.FieldDescriptions() {
		names = append(names, f.Name)
	}
	return names, nil
}
