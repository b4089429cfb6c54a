package postgres

import (
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the SQL that finds and claims rows. Each query scans an index in claim order and
// stops at its limit, so its cost does not depend on the backlog. The selected ids go into an
// array, which the server evaluates once. A join could run the selection again and claim too many
// rows, or scan the whole table.
//
// A floor is the position in claim order from which a scan starts. In the SQL, a "line" is the
// sequence of rows with one FIFO key, or the whole FIFO queue if it has no Key column.

// Claim implements schema.Dialect.
func (dialect) Claim(l *schema.Layout) schema.Claim {
	switch {
	case !l.FIFO:
		return schema.Claim{Rows: leaseRows(l, pickIDs(l, unleased(l, "t")))}
	case !l.Has(schema.RoleKey):
		return schema.Claim{Guard: fifoGuard(l), Rows: leaseRows(l, query{text: pickQueueHead(l)})}
	default:
		return schema.Claim{Guard: fifoGuard(l), Rows: leaseRows(l, query{text: pickHeads(l)}), Second: leaseRows(l, query{text: pickKeyHeads(l)})}
	}
}

// leaseRows returns the UPDATE that leases the rows that ids selects.
func leaseRows(l *schema.Layout, ids query) string {
	set := fmt.Sprintf("%s = %s", l.Q(schema.RoleLockedUntil), later(l, schema.RoleLockedUntil, ":lease"))
	if l.Has(schema.RoleAttempt) {
		set = fmt.Sprintf("%s = %s, %s", l.Q(schema.RoleAttempt), schema.ClaimedAttempt(l, "t."), set)
	}
	// The token is NULL if a trigger has kept the old value.
	fields := l.FieldsWith("t", map[schema.Role]string{
		schema.RoleLockedUntil: fmt.Sprintf("CASE WHEN t.%s > %s THEN %s END", l.Q(schema.RoleLockedUntil), nowIn(l.Column(schema.RoleLockedUntil)), l.Out(schema.RoleLockedUntil, "t")),
	})
	return fmt.Sprintf("%sUPDATE %s AS t SET %s WHERE t.%s = ANY(ARRAY(%s)) RETURNING %s", ids.with, l.Ref(), schema.RecordClaim(l, "t.")+set, l.Q(schema.RoleID), ids.text, strings.Join(fields, ", "))
}

func later(l *schema.Layout, r schema.Role, micros string) string {
	return dialect{}.Later(l.Column(r), micros)
}

// query is a SELECT, and the WITH clause that must precede the statement that contains it.
type query struct{ with, text string }

func (q query) String() string { return q.with + q.text }

// pickIDs locks up to :limit due rows that meet a filter, and selects their ids in claim order.
func pickIDs(l *schema.Layout, filter string) query {
	return pick(l, ":limit", filter, claimLock, "t."+l.Q(schema.RoleID)+" AS settle_a")
}

// pick selects exprs from up to limit due rows that meet a filter, in claim order. If one index
// scan cannot produce that order, it concatenates several.
func pick(l *schema.Layout, limit, filter, locking string, exprs ...string) query {
	limit = limitOf(limit)
	if l.Has(schema.RolePriority) {
		return pickLevels(l, limit, filter, locking, exprs)
	}
	columns := strings.Join(exprs, ", ")
	part := func(when, limit string) string {
		return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY %s LIMIT %s%s", columns, l.Ref(),
			where(l.Mine("t"), when, filter), order(l, "t"), limit, locking)
	}
	if !l.Has(schema.RoleRetryAfter) {
		return query{text: part(fromFloor(l, "t"), limit)}
	}
	at := "t." + l.Q(schema.RoleRetryAfter)
	due := where(at+" <= "+dueBy(l), fromFloor(l, "t"))
	if l.Column(schema.RoleRetryAfter).NotNull {
		return query{text: part(due, limit)}
	}
	return concatPicks(part(at+" IS NULL", limit), part(due, remainingLimit(limit)))
}

// limitOf returns a number or a parameter as the argument of LIMIT. It hides a parameter's value
// from the planner. A plan for a few rows looks so much cheaper than the generic plan that the
// server would replan every claim: 200 µs of planning for a 130 µs claim on PostgreSQL 18.
func limitOf(limit string) string {
	if strings.HasPrefix(limit, ":") {
		return opaque(limit, "bigint")
	}
	return cast(limit, "bigint")
}

// opaque casts a value in a subquery, which hides the value from the planner.
func opaque(value, as string) string { return "(SELECT " + cast(value, as) + ")" }

// concatPicks returns the rows of first and then of second, which should use remainingLimit.
func concatPicks(first, second string) query {
	return query{
		with: fmt.Sprintf("WITH settle_1 AS MATERIALIZED (%s), settle_2 AS MATERIALIZED (%s) ", first, second),
		text: "SELECT * FROM settle_1 UNION ALL SELECT * FROM settle_2",
	}
}

func remainingLimit(limit string) string {
	return fmt.Sprintf("greatest(%s - (SELECT count(*) FROM settle_1), 0)", limit)
}

// pickLevels is pick for a table with priorities. It scans each priority separately, highest first,
// so that it need not read the delayed rows of a high priority. NULL priorities come last.
func pickLevels(l *schema.Layout, limit, filter, locking string, exprs []string) query {
	var names []string
	for _, e := range exprs {
		names = append(names, "r."+e[strings.LastIndexByte(e, ' ')+1:]) // each ends with AS and a name
	}
	priority := l.Q(schema.RolePriority)
	inLevel := func(level, above, order, limit string) string {
		// No index supports the due condition here. The shared poll needs only one row, and if the
		// first row is not due, none is.
		if l.Early() && nullsOrder(l) != "" {
			return fmt.Sprintf("SELECT %s FROM (SELECT t.%s FROM %s AS t WHERE %s ORDER BY %s LIMIT 1) AS t WHERE %s", strings.Join(exprs, ", "),
				l.Q(schema.RoleRetryAfter), l.Ref(), where(l.Mine("t"), "t."+priority+level), order, due(l, "t"))
		}
		return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY %s LIMIT %s%s", strings.Join(exprs, ", "), l.Ref(),
			where(l.Mine("t"), "t."+priority+level, due(l, "t"), above, filter), order, limit, locking)
	}
	all := fmt.Sprintf("SELECT %s FROM (%s) AS v CROSS JOIN LATERAL (%s) AS r LIMIT %s", strings.Join(names, ", "),
		priorityLevels(l), inLevel(" = v.p", fromLevelFloor(l), order(l, "t"), limit), limit)
	if l.Column(schema.RolePriority).NotNull {
		return query{text: all}
	}
	return concatPicks(all, inLevel(" IS NULL", "", orderLevel(l), remainingLimit(limit)))
}

// priorityLevels selects each priority p with its floor, highest first. If :floors is set, these
// are its entries, preceded by the highest priority in the table if that is above them. Otherwise
// it finds all priorities, with one index lookup each.
func priorityLevels(l *schema.Layout) string {
	p := l.Q(schema.RolePriority)
	floors := cast(cast(":floors", "text"), "jsonb")
	at := func(n int) string {
		return fmt.Sprintf("CAST(e ->> %d AS %s)", n, [...]string{"bigint", "bigint", "text"}[n])
	}
	// ORDER BY with LIMIT uses the index, whereas max may scan all rows.
	highest := func(below string) string {
		return fmt.Sprintf("(SELECT t.%s AS p FROM %s AS t WHERE %s AND t.%s %s ORDER BY t.%s DESC LIMIT 1)", p, l.Ref(), l.Mine("t"), p, below, p)
	}
	if l.Early() { // the shared poll has no floors
		return fmt.Sprintf("WITH RECURSIVE settle_levels(p) AS (%s UNION ALL SELECT %s FROM settle_levels AS o WHERE o.p IS NOT NULL) "+
			"SELECT p FROM settle_levels WHERE p IS NOT NULL", highest("IS NOT NULL"), highest("< o.p"))
	}
	return fmt.Sprintf("WITH RECURSIVE settle_levels(p) AS ("+
		"(SELECT CASE WHEN %s IS NULL THEN %s END) "+
		"UNION ALL SELECT %s FROM settle_levels AS o WHERE o.p IS NOT NULL) "+
		"SELECT p, CAST(NULL AS bigint) AS settle_floor, CAST(NULL AS text) AS settle_id FROM settle_levels WHERE p IS NOT NULL "+
		"UNION ALL SELECT n.p, NULL, NULL FROM %s AS n "+
		"UNION ALL SELECT %s, %s, %s FROM jsonb_array_elements(%s) AS e",
		floors, highest("IS NOT NULL"), highest("< o.p"), highest("> CAST("+floors+" -> 0 ->> 0 AS bigint)"), at(0), at(1), at(2), floors)
}

// dueBy returns the time up to which rows are due.
func dueBy(l *schema.Layout) string {
	if l.Early() {
		return later(l, schema.RoleRetryAfter, ":delay")
	}
	return nowIn(l.Column(schema.RoleRetryAfter))
}

// due returns the condition that a row is due.
func due(l *schema.Layout, alias string) string {
	if !l.Has(schema.RoleRetryAfter) {
		return ""
	}
	c := alias + "." + l.Q(schema.RoleRetryAfter)
	if l.Column(schema.RoleRetryAfter).NotNull {
		return c + " <= " + dueBy(l)
	}
	return fmt.Sprintf("(%s IS NULL OR %s <= %s)", c, c, dueBy(l))
}

// unleased returns the condition that a row has no current lease.
func unleased(l *schema.Layout, alias string) string {
	if !l.Has(schema.RoleLockedUntil) {
		return ""
	}
	c := alias + "." + l.Q(schema.RoleLockedUntil)
	return fmt.Sprintf("(%s IS NULL OR %s <= %s)", c, c, nowIn(l.Column(schema.RoleLockedUntil)))
}

// order returns the claim order of rows with the same priority.
func order(l *schema.Layout, alias string) string {
	id := alias + "." + l.Q(schema.RoleID)
	if !l.Has(schema.RoleRetryAfter) {
		return id
	}
	return alias + "." + l.Q(schema.RoleRetryAfter) + nullsOrder(l) + ", " + id
}

// nullsOrder returns the clause that sorts a NULL RetryAfter first within a priority, if needed.
func nullsOrder(l *schema.Layout) string {
	if l.Has(schema.RolePriority) && l.Has(schema.RoleRetryAfter) && !l.Column(schema.RoleRetryAfter).NotNull {
		return " NULLS FIRST"
	}
	return ""
}

// orderLevel is order for rows with a NULL priority. It includes the priority, so that the planner
// matches it to the index.
func orderLevel(l *schema.Layout) string {
	return "t." + l.Q(schema.RolePriority) + " DESC, " + order(l, "t")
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

// unindexed is like where, but keeps the planner from using an index for the conditions. It is for
// rows that are looked up by id. If the statistics say that no row is due, the planner would
// otherwise scan all due rows instead of using the primary key.
func unindexed(conditions ...string) string {
	if all := where(conditions...); all != "" {
		return "(" + all + ") IS TRUE"
	}
	return ""
}

// minID returns the lowest value of the ID column's type. It returns "" for other types than
// integer, text and uuid; claims on such a table use no floor.
func minID(l *schema.Layout) string {
	switch l.Column(schema.RoleID).Kind {
	case schema.KindInteger:
		return "-9223372036854775808"
	case schema.KindText:
		return "''"
	case schema.KindUUID:
		return "CAST('00000000-0000-0000-0000-000000000000' AS uuid)"
	}
	return ""
}

// fromFloor returns the condition that a row is at or after (:floor, :floor_id) in claim order.
// NULL parameters match all rows.
func fromFloor(l *schema.Layout, alias string) string {
	if minID(l) == "" || l.Early() {
		return ""
	}
	id := alias + "." + l.Q(schema.RoleID)
	from := fmt.Sprintf("coalesce(%s, %s)", l.In(schema.RoleID, ":floor_id"), minID(l))
	if !l.Has(schema.RoleRetryAfter) {
		return id + " >= " + from
	}
	return fmt.Sprintf("(%s.%s, %s) >= (%s, %s)", alias, l.Q(schema.RoleRetryAfter), id, floorTime(l, cast(":floor", "bigint")), from)
}

// floorTime converts a floor in microseconds to a timestamp. NULL becomes -infinity, as does a
// value too low for the server's timestamp arithmetic.
func floorTime(l *schema.Layout, micros string) string {
	t := l.Column(schema.RoleRetryAfter).Type
	return fmt.Sprintf("CASE WHEN coalesce(%s, -200000000000000000) <= -200000000000000000 THEN '-infinity' ELSE CAST('epoch' AS %s) + greatest(%s, -200000000000000000) * interval '1 microsecond' END", micros, t, micros)
}

// fromLevelFloor is fromFloor for a row v of priorityLevels.
func fromLevelFloor(l *schema.Layout) string {
	if minID(l) == "" || l.Early() || !l.Has(schema.RoleRetryAfter) || !l.Column(schema.RoleRetryAfter).NotNull {
		return ""
	}
	return fmt.Sprintf("(t.%s, t.%s) >= (%s, coalesce(%s, %s))", l.Q(schema.RoleRetryAfter), l.Q(schema.RoleID),
		floorTime(l, "v.settle_floor"), l.In(schema.RoleID, "v.settle_id"), minID(l))
}

// fifoGuard returns the statement that serializes the claims of a FIFO queue. Concurrent claims do
// not see each other's leases, and could take two rows with the same key.
//
// Every release locks the table's name as it is spelled. A table without a Schema also locks its
// full name, which excludes the processes that spell it out.
func fifoGuard(l *schema.Layout) string {
	var locks []string
	for _, schemaName := range slices.Compact([]string{l.Schema, l.Place()}) {
		name := literal("settle fifo " + schema.QuotedName(dialect{}, schemaName, l.Name) + " ")
		if l.Has(schema.RoleGroup) {
			name = "concat(" + name + ", " + cast(":group", "text") + ")"
		}
		locks = append(locks, "pg_advisory_xact_lock(hashtextextended("+name+", 0))")
	}
	return "SELECT " + strings.Join(locks, ", ")
}

// keyInFlight returns the condition that a row that matches sameKey is leased. OFFSET 0 keeps the
// planner from making it a join. If the statistics say that few rows have a key, that join would
// scan all rows with a key once per key.
func keyInFlight(l *schema.Layout, sameKey string) string {
	return fmt.Sprintf("EXISTS (SELECT 1 FROM %s AS o WHERE %s OFFSET 0)", l.Ref(),
		where(l.Mine("o"), sameKey, fmt.Sprintf("o.%s > %s", l.Q(schema.RoleLockedUntil), nowIn(l.Column(schema.RoleLockedUntil)))))
}

// headID selects the id of the first row that matches sameKey.
func headID(l *schema.Layout, sameKey string) string {
	return fmt.Sprintf("(SELECT o.%s FROM %s AS o WHERE %s ORDER BY %s LIMIT 1)", l.Q(schema.RoleID), l.Ref(),
		where(l.Mine("o"), sameKey), order(l, "o"))
}

// pickQueueHead selects the first row of a FIFO queue without keys, unless any row is in flight.
func pickQueueHead(l *schema.Layout) string {
	id := "t." + l.Q(schema.RoleID)
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s LIMIT least(%s, 1)%s", id, l.Ref(),
		where(id+" = "+headID(l, ""), unindexed(l.Mine("t"), due(l, "t")), "NOT "+keyInFlight(l, "")), cast(":limit", "bigint"), claimLock)
}

// pickHeads scans the first :scan due rows, and selects those that have no key or are the first of
// a key with no row in flight.
func pickHeads(l *schema.Layout) string {
	id := l.Q(schema.RoleID)
	key := l.Q(schema.RoleKey)
	first := fmt.Sprintf("SELECT t.%s AS id, t.%s AS line FROM %s AS t WHERE %s ORDER BY %s LIMIT %s",
		id, key, l.Ref(), where(l.Mine("t"), due(l, "t"), fromFloor(l, "t"), unleased(l, "t")), order(l, "t"), cast(":scan", "bigint"))
	if l.Runs {
		return pickRuns(l, first)
	}
	sameKey := "o." + key + " = c.line"
	heads := fmt.Sprintf("SELECT c.id FROM (%s) AS c WHERE c.line IS NULL OR (c.id = %s AND NOT %s) LIMIT %s",
		first, headID(l, sameKey), keyInFlight(l, sameKey), cast(":limit", "bigint"))
	return lockIDs(l, heads)
}

// pickRuns is pickHeads for several rows per key. From the candidates in first, it selects the rows
// of each key whose first row is a candidate and that has no row in flight. A key's run ends before
// the first row that another session has locked.
//
// The server reads a WITH query in order and only as far as needed. An ORDER BY would make it read
// all candidates, even if the first rows have no key.
func pickRuns(l *schema.Layout, first string) string {
	sameKey := "o." + l.Q(schema.RoleKey) + " = k.line"
	return fmt.Sprintf("WITH settle_first AS MATERIALIZED (SELECT f.id, f.line, row_number() OVER () AS n FROM (%s) AS f), "+
		"settle_run AS MATERIALIZED (SELECT c.* FROM settle_first AS c WHERE c.line IS NULL OR c.line IN (SELECT k.line FROM (SELECT DISTINCT d.line FROM settle_first AS d WHERE d.line IS NOT NULL) AS k "+
		"WHERE NOT %s AND %s IN (SELECT i.id FROM settle_first AS i)) LIMIT %s), "+
		"settle_got(id) AS MATERIALIZED (%s) "+
		"SELECT u.id FROM (SELECT h.*, bool_and(h.got) OVER (PARTITION BY h.line ORDER BY h.n) AS unbroken "+
		"FROM (SELECT r.*, r.id IN (SELECT g.id FROM settle_got AS g) AS got FROM settle_run AS r) AS h) AS u WHERE u.got AND (u.line IS NULL OR u.unbroken)",
		first, keyInFlight(l, sameKey), headID(l, sameKey), cast(":limit", "bigint"), lockIDs(l, "SELECT r.id FROM settle_run AS r"))
}

// lockIDs locks the rows that ids selects, skipping locked ones, and selects their ids.
func lockIDs(l *schema.Layout, ids string) string {
	id := "t." + l.Q(schema.RoleID)
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s%s", id, l.Ref(), where(id+" = ANY(ARRAY("+ids+"))", unindexed(due(l, "t"), unleased(l, "t"))), claimLock)
}

// pickKeyHeads examines the first row of every key. It is the fallback for when every row that
// pickHeads scans has a key with a row in flight.
func pickKeyHeads(l *schema.Layout) string {
	id := l.Q(schema.RoleID)
	key := l.Q(schema.RoleKey)
	next := func(more string) string {
		return fmt.Sprintf("(SELECT t.%s FROM %s AS t WHERE %s ORDER BY t.%s LIMIT 1)", key, l.Ref(), where(l.Mine("t"), more), key)
	}
	sameKey := "o." + key + " = k.line"
	heads := fmt.Sprintf("WITH RECURSIVE settle_lines(line) AS (SELECT %s UNION ALL SELECT %s FROM settle_lines AS k WHERE k.line IS NOT NULL) "+
		"SELECT t.%s FROM settle_lines AS k CROSS JOIN %s AS t WHERE t.%s = %s AND %s ORDER BY %s LIMIT %s",
		next("t."+key+" IS NOT NULL"), next("t."+key+" > k.line"),
		id, l.Ref(), id, headID(l, sameKey), where(unindexed(due(l, "t"), unleased(l, "t")), "NOT "+keyInFlight(l, sameKey)), order(l, "t"), cast(":limit", "bigint"))
	if l.Runs {
		heads = fmt.Sprintf("(%s) UNION ALL (%s) LIMIT %s", heads, pickKeyless(l), cast(":limit", "bigint"))
	}
	return lockIDs(l, heads)
}

// maxKeylessScan is the number of due rows that pickKeyless examines. No index lists the rows without a key.
const maxKeylessScan = 20_000

// pickKeyless selects rows without a key. An outbox needs it, because a key's rows can wait for hours.
func pickKeyless(l *schema.Layout) string {
	return fmt.Sprintf("SELECT c.id FROM (SELECT t.%s AS id, t.%s AS line FROM %s AS t WHERE %s ORDER BY %s LIMIT %d) AS c WHERE c.line IS NULL",
		l.Q(schema.RoleID), l.Q(schema.RoleKey), l.Ref(), where(l.Mine("t"), due(l, "t"), unleased(l, "t")), order(l, "t"), maxKeylessScan)
}

// maxDueScan is the number of due rows that Due examines.
const maxDueScan = 1000

// Due implements schema.Dialect. It takes the earlier of two times: when the first lease on a due
// row expires, and when the first delayed row becomes due.
func (dialect) Due(l *schema.Layout) string {
	freed := "CAST('-infinity' AS timestamptz)"
	if l.Has(schema.RoleLockedUntil) {
		freed = "coalesce(" + asTimestamptz(l, schema.RoleLockedUntil) + ", '-infinity')"
	}
	queries := []string{pick(l, fmt.Sprint(maxDueScan), "", "", freed+" AS settle_a").String()}
	if l.Has(schema.RoleLockedUntil) { // a free row may follow maxDueScan leased ones
		queries = append(queries, pick(l, "1", unleased(l, "t"), "", "CAST('-infinity' AS timestamptz) AS settle_a").String())
	}
	if l.Has(schema.RoleRetryAfter) {
		at := "t." + l.Q(schema.RoleRetryAfter)
		next := func(level, order string) string {
			return fmt.Sprintf("SELECT %s AS settle_a FROM %s AS t WHERE %s ORDER BY %s LIMIT 1", asTimestamptz(l, schema.RoleRetryAfter), l.Ref(),
				where(l.Mine("t"), level, at+" > "+dueBy(l)), order)
		}
		switch priority := "t." + l.Q(schema.RolePriority); {
		case !l.Has(schema.RolePriority):
			queries = append(queries, next("", order(l, "t")))
		default:
			queries = append(queries, fmt.Sprintf("SELECT r.settle_a FROM (%s) AS v CROSS JOIN LATERAL (%s) AS r", priorityLevels(l), next(priority+" = v.p", order(l, "t"))))
			if !l.Column(schema.RolePriority).NotNull {
				queries = append(queries, next(priority+" IS NULL", orderLevel(l)))
			}
		}
	}
	for i, q := range queries {
		queries[i] = "SELECT settle_a FROM (" + q + ") AS l" + fmt.Sprint(i)
	}
	soon := fmt.Sprintf("least(settle_a, %s + interval '1 hour')", now)
	in := func(which string) string {
		return fmt.Sprintf("CAST(extract(epoch FROM min(greatest(%s, %s))%s - %s) * 1000000 AS bigint)", soon, now, which, now)
	}
	return fmt.Sprintf("SELECT %s, %s FROM (%s) AS a", in(""), in(" FILTER (WHERE settle_a > "+now+")"), strings.Join(queries, " UNION ALL "))
}

// Stirring implements schema.Dialect. It selects one row per group. That LIMIT keeps the planner
// from joining the groups with the whole table. The planner sees no floors and no delay. With their
// values the query would look cheaper than its generic plan, so the server would plan every call.
func (dialect) Stirring(l *schema.Layout) string {
	text := fmt.Sprintf("SELECT s.settle_n - 1 FROM jsonb_array_elements_text(%s) WITH ORDINALITY AS s(settle_group, settle_n) CROSS JOIN LATERAL (%s) AS f",
		cast(cast(":groups", "text"), "jsonb"), pick(l.InRound(schema.PerRow("group")), "1", "", "", "1 AS settle_a"))
	return strings.ReplaceAll(text, cast(":delay", "bigint"), opaque(":delay", "bigint"))
}

// asTimestamptz returns a time column of row t as a timestamptz.
func asTimestamptz(l *schema.Layout, r schema.Role) string {
	ref := "t." + l.Q(r)
	if hasTimeZone(l.Column(r)) {
		return ref
	}
	return "(" + ref + " AT TIME ZONE 'UTC')"
}

// LockRows implements schema.Server.
func (dialect) LockRows(l *schema.Layout, limit string) string {
	return pick(l, limit, "", claimLock, append(aliasedFields(l), transactionID+" AS settle_transaction")...).String()
}

// Peek implements schema.Dialect.
func (dialect) Peek(l *schema.Layout, hold bool) []string {
	id := l.Out(schema.RoleID, "t")
	locking := ""
	if hold {
		locking = claimLock
	}
	var queries []string
	switch {
	case !l.FIFO:
		return []string{pick(l, ":limit", unleased(l, "t"), locking, id+" AS settle_a").String()}
	case !l.Has(schema.RoleKey):
		queries = []string{pickQueueHead(l)}
	default:
		queries = []string{pickHeads(l), pickKeyHeads(l)}
	}
	for i, ids := range queries {
		queries[i] = fmt.Sprintf("SELECT %s FROM %s AS t WHERE t.%s = ANY(ARRAY(%s)) ORDER BY %s%s", id, l.Ref(), l.Q(schema.RoleID), ids, order(l, "t"), locking)
	}
	return queries
}

// Among implements schema.Dialect.
func (dialect) Among(l *schema.Layout, id string) string {
	return id + " = ANY(" + idArray(l, ":among") + ")"
}

// idArray casts a list parameter to an array that can be compared with the ID column.
func idArray(l *schema.Layout, param string) string {
	ids := cast(param, listType(l, "id"))
	if c := l.Column(schema.RoleID); c.Kind != schema.KindInteger {
		ids = cast(ids, c.Type+"[]")
	}
	return ids
}

// aliasedFields returns the fields of a claim with the aliases settle_a, settle_b and so on.
func aliasedFields(l *schema.Layout) []string {
	fields := l.FieldList("t")
	for i := range fields {
		fields[i] += " AS settle_" + string(rune('a'+i))
	}
	return fields
}

// TryLocks implements schema.Server. It tries the first row of each lock name in claim order, and
// stops when it has enough locks.
func (dialect) TryLocks(l *schema.Layout, name string) string {
	lockOf := "hashtextextended(" + name + ` COLLATE "C", 0)` // columns may have different collations
	candidates := pick(l, ":scan", lockOf+" <> ALL("+cast(":held", "bigint[]")+")", "",
		l.Out(schema.RoleID, "t")+" AS settle_a", lockOf+" AS settle_b")
	return fmt.Sprintf("SELECT r.settle_a, r.settle_b FROM ("+
		"SELECT q.settle_a, q.settle_b, q.settle_n FROM ("+
		"SELECT p.*, row_number() OVER (PARTITION BY p.settle_b ORDER BY p.settle_n) AS settle_first FROM ("+
		"SELECT c.*, row_number() OVER () AS settle_n FROM (%s) AS c) AS p) AS q "+
		"WHERE q.settle_first = 1 ORDER BY q.settle_n OFFSET 0) AS r WHERE pg_try_advisory_lock(r.settle_b) LIMIT %s",
		candidates, cast(":limit", "bigint"))
}

// HeldLocks implements schema.Server. pg_locks splits a 64-bit key into classid and objid.
func (dialect) HeldLocks() string {
	return "SELECT (CAST(classid AS bigint) << 32) | CAST(objid AS bigint) FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1 AND granted " +
		"AND database = (SELECT oid FROM pg_database WHERE datname = current_database())"
}

// Candidates implements schema.Dialect. It is unused, because the server holds the locks.
func (dialect) Candidates(*schema.Layout, string) string { return "" }

// ClaimOne implements schema.Dialect. It is unused; see ClaimMany.
func (dialect) ClaimOne(*schema.Layout) string { return "" }

// ClaimMany implements schema.Server.
func (dialect) ClaimMany(l *schema.Layout) string {
	id := "t." + l.Q(schema.RoleID)
	mine := where(id+" = ANY("+idArray(l, ":ids")+")", unindexed(l.Mine("t"), due(l, "t")))
	if !l.Has(schema.RoleAttempt) {
		return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", l.Fields("t"), l.Ref(), mine)
	}
	attempt := l.Q(schema.RoleAttempt)
	return fmt.Sprintf("UPDATE %s AS t SET %s = %s WHERE %s = ANY(ARRAY(SELECT %s FROM %s AS t WHERE %s%s)) RETURNING %s",
		l.Ref(), attempt, dialect{}.NextAttempt(l.Column(schema.RoleAttempt), "t."+attempt), id, id, l.Ref(), mine, claimLock, l.Fields("t"))
}

// Columns returns the column names, as (*sql.Rows).Columns does. The engine uses it to check
// a custom claim.
func (r rows) Columns() (names []string, _ error) {
	for _, f := range r.FieldDescriptions() {
		names = append(names, f.Name)
	}
	return names, nil
}
