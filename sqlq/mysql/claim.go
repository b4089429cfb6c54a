package mysql

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is the SQL that finds rows. All of it walks the index of claims in its
// order and ends as soon as it has enough, so that it costs the same however many rows
// wait. The index is named: a server that sorted the rows instead would lock all of
// those that wait, and leave none to others.

// skip has a claim lock rows without waiting for anybody.
const skip = " FOR UPDATE SKIP LOCKED"

// from is the table as t, by way of the index of claims. FOR JOIN has the server look for where to begin in
// it; without that MySQL may walk all of the index because it has the right order.
func from(l *engine.Layout) string {
	if l.Index.Claim == "" {
		return l.Ref() + " AS t"
	}
	return l.Ref() + " AS t FORCE INDEX FOR JOIN (" + quote(l.Index.Claim) + ")"
}

// Walked implements engine.Dialect.
func (dialect) Walked(l *engine.Layout) string { return from(l) }

// beside is something of t that the index of claims does not have. A query with a LIMIT inside of another that the
// index alone could answer walks all of it on MySQL (9.7), as it is in the right order, and not from where the condition begins.
func beside(l *engine.Layout) string {
	for _, r := range []engine.Role{engine.RoleAttempt, engine.RoleLockedUntil, engine.RoleCause} {
		if l.Has(r) {
			return "t." + l.Q(r) + " IS NULL AS settle_row"
		}
	}
	return "t." + l.Q(engine.RolePayload) + " IS NULL AS settle_row"
}

// Claim implements engine.Dialect.
func (dialect) Claim(l *engine.Layout) engine.Claim {
	mark := fmt.Sprintf("%s = :token", l.Q(engine.RoleLockedUntil))
	if l.Has(engine.RoleAttempt) {
		mark = fmt.Sprintf("%s = %s, %s", l.Q(engine.RoleAttempt), dialect{}.NextAttempt(l.Column(engine.RoleAttempt), l.Q(engine.RoleAttempt)), mark)
	}
	c := engine.Claim{
		Rows:  pick(l, ":limit", free(l, "t"), skip, marked(l)...),
		Write: fmt.Sprintf("UPDATE %s SET %s WHERE %s IN :ids", l.Ref(), mark, l.Q(engine.RoleID)),
	}
	if l.FIFO {
		fifo(l, &c)
	}
	return c
}

// marked are the fields of a claim as they will be once the rows are marked.
func marked(l *engine.Layout) []string {
	return l.FieldsWith("t", map[engine.Role]string{
		engine.RoleAttempt:     "CAST(" + dialect{}.NextAttempt(l.Column(engine.RoleAttempt), "t."+l.Q(engine.RoleAttempt)) + " AS SIGNED)",
		engine.RoleLockedUntil: "CAST(" + dialect{}.Later(l.Column(engine.RoleLockedUntil), ":lease") + " AS CHAR)",
	})
}

// pick selects expressions over up to limit rows that are due, in the order of
// claims, under one more condition.
func pick(l *engine.Layout, limit, also, locking string, exprs ...string) string {
	return fmt.Sprintf("SELECT %s FROM %s WHERE %s ORDER BY %s LIMIT %s%s", strings.Join(exprs, ", "), from(l),
		where(l.Mine("t"), due(l, "t"), leaps(l), above(l, "t"), also), order(l, "t"), limit, locking)
}

// due is the condition that a row is due. NULLs come first in an index.
func due(l *engine.Layout, alias string) string {
	if !l.Has(engine.RoleRetryAfter) {
		return ""
	}
	c, by := alias+"."+l.Q(engine.RoleRetryAfter), now(l.Column(engine.RoleRetryAfter))
	if l.Early() {
		by += " + INTERVAL :delay MICROSECOND"
	}
	if l.Column(engine.RoleRetryAfter).NotNull {
		return c + " <= " + by
	}
	return fmt.Sprintf("(%s IS NULL OR %s <= %s)", c, c, by)
}

// leaps is a condition that every due row meets. It names the priorities in :levels, so that the server leaps from the last due row of one
// to the first of the next, and does not walk over the delayed rows between them. It makes such ranges of constants alone.
func leaps(l *engine.Layout) string {
	if !l.Has(engine.RolePriority) || !l.Has(engine.RoleRetryAfter) {
		return ""
	}
	p := "t." + l.Q(engine.RolePriority)
	named := p + " IN :levels"
	if !l.Column(engine.RolePriority).NotNull {
		named = fmt.Sprintf("(%s OR %s IS NULL)", named, p)
	}
	return fmt.Sprintf("(%s AND %s OR %s NOT IN :levels)", named, due(l, "t"), p)
}

// free is the condition that nobody holds a row.
func free(l *engine.Layout, alias string) string {
	if !l.Has(engine.RoleLockedUntil) {
		return ""
	}
	c := alias + "." + l.Q(engine.RoleLockedUntil)
	return fmt.Sprintf("(%s IS NULL OR %s <= %s)", c, c, now(l.Column(engine.RoleLockedUntil)))
}

// order is the order of claims.
func order(l *engine.Layout, alias string) string {
	var all []string
	if l.Has(engine.RolePriority) {
		all = append(all, alias+"."+l.Q(engine.RolePriority)+" DESC")
	}
	if l.Has(engine.RoleRetryAfter) {
		all = append(all, alias+"."+l.Q(engine.RoleRetryAfter))
	}
	return strings.Join(append(all, alias+"."+l.Q(engine.RoleID)), ", ")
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

// floored reports whether claims can begin above a floor. They cannot if the
// order of ids in Go is another than that of the server, nor across priorities.
func floored(l *engine.Layout) bool {
	if l.Has(engine.RolePriority) || l.Index.Claim == "" {
		return false
	}
	c := l.Column(engine.RoleID)
	switch c.Kind {
	case engine.KindInteger, engine.KindBytes:
		return true
	case engine.KindText:
		return strings.HasSuffix(c.Collation, "_bin")
	}
	return false
}

// above is the condition that a row does not come before :floor and :floor_id,
// if those are given, in the order of claims. It is written so that it comes to two ranges of
// the index: the server walks neither what is before them, nor all of what was inserted at once.
func above(l *engine.Layout, alias string) string {
	if !floored(l) {
		return ""
	}
	return fromFloor(l, alias)
}

// fromFloor is the condition of above, for any table.
func fromFloor(l *engine.Layout, alias string) string {
	id := fmt.Sprintf("%s.%s >= %s", alias, l.Q(engine.RoleID), l.In(engine.RoleID, ":floor_id"))
	if !l.Has(engine.RoleRetryAfter) {
		return "(:floor_id IS NULL OR " + id + ")"
	}
	c := l.Column(engine.RoleRetryAfter)
	at, floor := alias+"."+l.Q(engine.RoleRetryAfter), fmt.Sprintf("TIMESTAMPADD(MICROSECOND, :floor, %s)", epoch)
	if isTimestamp(c) {
		floor = "FROM_UNIXTIME(:floor * 0.000001)"
	}
	beyond := fmt.Sprintf("%s > %s OR %s = %s AND %s", at, floor, at, floor, id)
	if c.NotNull {
		return fmt.Sprintf("(:floor IS NULL OR :floor = %s OR %s)", least, beyond) // the least is a time that is none: 0000-00-00
	}
	return fmt.Sprintf("(:floor IS NULL OR :floor = %s AND (%s IS NOT NULL OR %s IS NULL AND %s) OR :floor > %s AND (%s))", least, at, at, id, least, beyond)
}

// maxLooks is how many rows that are due a look for the next time examines.
const maxLooks = 1000

// Due is the sooner of two times: when the first of the rows that are due is
// free, and when the first of the others is due.
func (dialect) Due(l *engine.Layout) string {
	freed := "0"
	if l.Has(engine.RoleLockedUntil) {
		freed = "COALESCE(" + away(l, engine.RoleLockedUntil) + ", 0)"
	}
	looks := []string{pick(l, fmt.Sprint(maxLooks), "", "", freed+" AS settle_a", beside(l))}
	if l.Has(engine.RoleLockedUntil) { // one behind more rows in work than that
		looks = append(looks, pick(l, "1", free(l, "t"), "", "0 AS settle_a", beside(l)))
	}
	if l.Has(engine.RoleRetryAfter) {
		later := "t." + l.Q(engine.RoleRetryAfter) + " > " + now(l.Column(engine.RoleRetryAfter))
		if l.Has(engine.RolePriority) {
			looks = append(looks, laterByLevel(l, later)...)
		} else {
			looks = append(looks, fmt.Sprintf("SELECT %s AS settle_a, %s FROM %s WHERE %s ORDER BY %s LIMIT 1",
				away(l, engine.RoleRetryAfter), beside(l), from(l), where(l.Mine("t"), later), order(l, "t")))
		}
	}
	for i, look := range looks {
		looks[i] = fmt.Sprintf("SELECT settle_a FROM (%s) AS l%d", look, i)
	}
	return fmt.Sprintf("SELECT MIN(settle_a), MIN(CASE WHEN settle_a > 0 THEN settle_a END) FROM (%s) AS a", strings.Join(looks, " UNION ALL "))
}

// away is in how many microseconds the time in a column of t comes.
func away(l *engine.Layout, r engine.Role) string {
	return fmt.Sprintf("TIMESTAMPDIFF(MICROSECOND, %s, t.%s)", now(l.Column(r)), l.Q(r))
}

// laterByLevel finds the next time of each priority in :levels by itself, as no index has them all in one order; and that of all others, whose
// delayed rows it reads.
func laterByLevel(l *engine.Layout, later string) []string {
	p, next := "t."+l.Q(engine.RolePriority), away(l, engine.RoleRetryAfter)
	first := func(level, by string) string {
		return fmt.Sprintf("(SELECT %s FROM %s WHERE %s ORDER BY %s LIMIT 1)", next, from(l), where(l.Mine("t"), p+level, later), by)
	}
	looks := []string{
		fmt.Sprintf("SELECT %s AS settle_a FROM JSON_TABLE(JSON_ARRAY :levels, '$[*]' COLUMNS (p BIGINT PATH '$')) AS v", first(" = v.p", order(l, "t"))),
		fmt.Sprintf("SELECT MIN(%s) AS settle_a FROM %s WHERE %s", next, from(l), where(l.Mine("t"), p+" NOT IN :levels", later)),
	}
	if !l.Column(engine.RolePriority).NotNull { // with the priority in the order MariaDB sorts them all
		looks = append(looks, "SELECT "+first(" IS NULL", "t."+l.Q(engine.RoleRetryAfter))+" AS settle_a")
	}
	return looks
}

// LockRows implements engine.Server.
func (dialect) LockRows(l *engine.Layout, limit string) string {
	return pick(l, limit, "", skip, append(l.FieldList("t"), transaction)...)
}

// Peek implements engine.Dialect.
func (dialect) Peek(l *engine.Layout, hold bool) []string {
	id, locking := l.Out(engine.RoleID, "t"), ""
	switch {
	case !l.FIFO:
		if hold {
			locking = skip
		}
		return []string{pick(l, ":limit", free(l, "t"), locking, id)}
	case hold:
		locking = lockT + " SKIP LOCKED"
	}
	lines := []string{line(l)}
	if l.Has(engine.RoleKey) {
		lines = []string{heads(l), keys(l)}
	}
	for i, ids := range lines {
		lines[i] = within(l, ids, id, locking)
	}
	return lines
}

// Among implements engine.Dialect.
func (dialect) Among(_ *engine.Layout, id string) string { return id + " IN :among" }

// lockOf is the name of a row's advisory lock on the server, which has one space of
// names for all its databases, and takes 64 characters.
func lockOf(l *engine.Layout, name string) string { return lockName(l, "key", name) }

func lockName(l *engine.Layout, what, name string) string {
	database := "DATABASE()"
	switch home := literal(l.Place()); {
	case l.Schema != "":
		database = home
	case l.Place() != strings.ToLower(l.Place()): // as DATABASE() has it, which is what other versions go by
		database = fmt.Sprintf("IF(@@lower_case_table_names = 0, %s, LOWER(%[1]s))", home)
	case l.Place() != "":
		database = home
	}
	return fmt.Sprintf("CONCAT('settle:', SHA2(CONCAT(CAST(%s AS BINARY), '/%s/', %s), 224))", database, what, name)
}

// Seize implements engine.Server: it tries the first row of each name, in order,
// and ends when it has enough locks.
func (dialect) TryLocks(l *engine.Layout, name string) string {
	exprs := []string{l.Out(engine.RoleID, "t") + " AS settle_a", lockOf(l, name) + " AS settle_b", beside(l)}
	var by []string // what the order of claims goes by: MariaDB does not keep that of a query inside of another
	for _, r := range []engine.Role{engine.RolePriority, engine.RoleRetryAfter, engine.RoleID} {
		if l.Has(r) {
			as := fmt.Sprintf("settle_by%d", len(by))
			exprs, by = append(exprs, "t."+l.Q(r)+" AS "+as), append(by, as+map[engine.Role]string{engine.RolePriority: " DESC"}[r])
		}
	}
	order := strings.Join(by, ", ")
	return fmt.Sprintf("SELECT r.settle_a, r.settle_b FROM ("+
		"SELECT q.settle_a, q.settle_b FROM ("+
		"SELECT c.*, ROW_NUMBER() OVER (PARTITION BY settle_b ORDER BY %s) AS settle_first FROM (%s) AS c) AS q "+
		"WHERE q.settle_first = 1 ORDER BY %s LIMIT :scan) AS r WHERE GET_LOCK(r.settle_b, 0) = 1 LIMIT :limit",
		order, pick(l, ":scan", "("+lockOf(l, name)+" IN :held) IS NOT TRUE", "", exprs...), order)
}

// Candidates implements engine.Dialect, for locks in the process: there are none here.
func (dialect) Candidates(*engine.Layout, string) string { return "" }

// Take implements engine.Dialect, see TakeAll.
func (dialect) ClaimOne(*engine.Layout) string { return "" }

// TakeAll implements engine.Server. Nobody else can take the rows meanwhile: it has their locks.
func (dialect) ClaimMany(l *engine.Layout) string {
	mine := where("t."+l.Q(engine.RoleID)+" IN :ids", l.Mine("t"), due(l, "t"))
	take := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", l.Fields("t"), l.Ref(), mine)
	if !l.Has(engine.RoleAttempt) {
		return take
	}
	attempt := "t." + l.Q(engine.RoleAttempt)
	return fmt.Sprintf("UPDATE %s AS t SET %s = %s WHERE %s;\n%s", l.Ref(), attempt, dialect{}.NextAttempt(l.Column(engine.RoleAttempt), attempt), mine, take)
}
