package mysql

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the queries that find rows. Each scans the claim index in order and stops when it
// has enough rows, so its cost does not grow with the backlog. The index is forced: a server that
// sorted instead would lock every waiting row and leave none for other consumers.

// skipLocked locks rows without waiting.
const skipLocked = " FOR UPDATE SKIP LOCKED"

// byClaimIndex returns the table, aliased as t, with a hint for the claim index. FOR JOIN makes the
// server seek to the first match. Without it, MySQL may scan the whole index for its order.
func byClaimIndex(l *schema.Layout) string {
	if l.Index.Claim == "" {
		return l.Ref() + " AS t"
	}
	return l.Ref() + " AS t FORCE INDEX FOR JOIN (" + quote(l.Index.Claim) + ")"
}

// Walked implements schema.Dialect.
func (dialect) Walked(l *schema.Layout) string { return byClaimIndex(l) }

// uncoveredColumn returns an expression over a column of t that is not in the claim index. If the
// index covers a subquery with a LIMIT, MySQL (9.7) scans the index from its start instead of seeking
// to the first match.
func uncoveredColumn(l *schema.Layout) string {
	for _, r := range []schema.Role{schema.RoleAttempt, schema.RoleLockedUntil, schema.RoleCause} {
		if l.Has(r) {
			return "t." + l.Q(r) + " IS NULL AS settle_row"
		}
	}
	return "t." + l.Q(schema.RolePayload) + " IS NULL AS settle_row"
}

// Claim implements schema.Dialect.
func (d dialect) Claim(l *schema.Layout) schema.Claim {
	mark := fmt.Sprintf("%s = :token", l.Q(schema.RoleLockedUntil))
	if l.Has(schema.RoleAttempt) {
		mark = fmt.Sprintf("%s = %s, %s", l.Q(schema.RoleAttempt), schema.ClaimedAttempt(l, ""), mark)
	}
	c := schema.Claim{
		Rows:  d.lockDue(l, ":limit", unleased(l, "t"), claimedFields(l)...),
		Write: fmt.Sprintf("UPDATE %s SET %s WHERE %s IN :ids", l.Ref(), schema.RecordClaim(l, "")+mark, l.Q(schema.RoleID)),
	}
	if l.FIFO {
		d.addFIFO(l, &c)
	}
	return c
}

// claimedFields returns the fields of a claim with the values that its UPDATE will write.
func claimedFields(l *schema.Layout) []string {
	return l.FieldsWith("t", map[schema.Role]string{
		schema.RoleAttempt:     "CAST(" + schema.ClaimedAttempt(l, "t.") + " AS SIGNED)",
		schema.RoleLockedUntil: "CAST(" + dialect{}.Later(l.Column(schema.RoleLockedUntil), ":lease") + " AS CHAR)",
	})
}

// selectDue selects exprs from up to limit due rows in claim order. also is an extra condition.
func selectDue(l *schema.Layout, limit, also string, exprs ...string) string {
	return inClaimOrder(l, limit, dueRows(l, also), exprs...)
}

// dueRows returns the condition of selectDue.
func dueRows(l *schema.Layout, also string) string {
	return where(l.Mine("t"), due(l, "t"), priorityRanges(l), aboveFloor(l, "t"), also)
}

// inClaimOrder selects exprs from the first limit rows t that meet a condition.
func inClaimOrder(l *schema.Layout, limit, condition string, exprs ...string) string {
	return fmt.Sprintf("SELECT %s%s FROM %s WHERE %s ORDER BY %s LIMIT %s", stopAtRangeEnd(l), strings.Join(exprs, ", "), byClaimIndex(l),
		condition, claimOrder(l, "t"), limit)
}

// due returns the condition that a row is due. NULLs come first in an index.
func due(l *schema.Layout, alias string) string {
	if !l.Has(schema.RoleRetryAfter) {
		return ""
	}
	c := alias + "." + l.Q(schema.RoleRetryAfter)
	by := now(l.Column(schema.RoleRetryAfter))
	if l.Early() {
		by += " + INTERVAL :delay MICROSECOND"
	}
	if l.Column(schema.RoleRetryAfter).NotNull {
		return c + " <= " + by
	}
	return fmt.Sprintf("(%s IS NULL OR %s <= %s)", c, c, by)
}

// priorityRanges returns a condition that every due row meets. It lists the priorities in :levels, so
// that the server jumps from the last due row of one priority to the first row of the next, past the
// delayed rows. The server builds such ranges only from constants.
func priorityRanges(l *schema.Layout) string {
	if !l.Has(schema.RolePriority) || !l.Has(schema.RoleRetryAfter) {
		return ""
	}
	p := "t." + l.Q(schema.RolePriority)
	named := p + " IN :levels"
	if !l.Column(schema.RolePriority).NotNull {
		named = "(" + named + orNullPriority(l) + ")"
	}
	return fmt.Sprintf("(%s AND %s OR %s NOT IN :levels)", named, due(l, "t"), p)
}

// unleased returns the condition that a row has no active lease.
func unleased(l *schema.Layout, alias string) string {
	if !l.Has(schema.RoleLockedUntil) {
		return ""
	}
	c := alias + "." + l.Q(schema.RoleLockedUntil)
	return fmt.Sprintf("(%s IS NULL OR %s <= %s)", c, c, now(l.Column(schema.RoleLockedUntil)))
}

// claimOrder returns the ORDER BY list of claims.
func claimOrder(l *schema.Layout, alias string) string {
	var all []string
	if l.Has(schema.RolePriority) {
		all = append(all, alias+"."+l.Q(schema.RolePriority)+" DESC")
	}
	if l.Has(schema.RoleRetryAfter) {
		all = append(all, alias+"."+l.Q(schema.RoleRetryAfter))
	}
	return strings.Join(append(all, alias+"."+l.Q(schema.RoleID)), ", ")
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

// maxDueScan is the number of due rows that Due examines.
const maxDueScan = 1000

// Due implements schema.Dialect. It selects the earlier of two times: when the lease of a due row
// ends, and when the first delayed row becomes due.
func (dialect) Due(l *schema.Layout) string {
	freed := "0"
	if l.Has(schema.RoleLockedUntil) {
		freed = "COALESCE(" + microsUntil(l, schema.RoleLockedUntil) + ", 0)"
	}
	queries := []string{selectDue(l, fmt.Sprint(maxDueScan), "", freed+" AS settle_a", uncoveredColumn(l))}
	if l.Has(schema.RoleLockedUntil) { // a free row may follow more than maxDueScan leased ones
		queries = append(queries, selectDue(l, "1", unleased(l, "t"), "0 AS settle_a", uncoveredColumn(l)))
	}
	if l.Has(schema.RoleRetryAfter) {
		later := "t." + l.Q(schema.RoleRetryAfter) + " > " + now(l.Column(schema.RoleRetryAfter))
		if l.Has(schema.RolePriority) {
			queries = append(queries, nextDueByPriority(l, later)...)
		} else {
			queries = append(queries, fmt.Sprintf("SELECT %s AS settle_a, %s FROM %s WHERE %s ORDER BY %s LIMIT 1",
				microsUntil(l, schema.RoleRetryAfter), uncoveredColumn(l), byClaimIndex(l), where(l.Mine("t"), later), claimOrder(l, "t")))
		}
	}
	for i, q := range queries {
		queries[i] = fmt.Sprintf("SELECT settle_a FROM (%s) AS l%d", q, i)
	}
	return fmt.Sprintf("SELECT MIN(settle_a), MIN(CASE WHEN settle_a > 0 THEN settle_a END) FROM (%s) AS a", strings.Join(queries, " UNION ALL "))
}

// DueSoon implements schema.ShortPoller. Unlike Due, it has one search and no temporary table.
func (dialect) DueSoon(l *schema.Layout) string {
	wait := "0"
	for _, r := range []schema.Role{schema.RoleRetryAfter, schema.RoleLockedUntil} {
		if l.Has(r) {
			wait = fmt.Sprintf("GREATEST(%s, COALESCE(%s, 0))", wait, microsUntil(l, r))
		}
	}
	return selectDue(l, ":limit", "", wait)
}

// microsUntil returns the microseconds until the time in a column of t.
func microsUntil(l *schema.Layout, r schema.Role) string {
	return fmt.Sprintf("TIMESTAMPDIFF(MICROSECOND, %s, t.%s)", now(l.Column(r)), l.Q(r))
}

// nextDueByPriority returns queries for the next due time. No index orders times across priorities,
// so each priority in :levels gets its own search. For other priorities, all delayed rows are read.
func nextDueByPriority(l *schema.Layout, later string) []string {
	p := "t." + l.Q(schema.RolePriority)
	next := microsUntil(l, schema.RoleRetryAfter)
	first := func(level, by string) string {
		return fmt.Sprintf("(SELECT %s FROM %s WHERE %s ORDER BY %s LIMIT 1)", next, byClaimIndex(l), where(l.Mine("t"), p+level, later), by)
	}
	queries := []string{
		fmt.Sprintf("SELECT %s AS settle_a FROM JSON_TABLE(JSON_ARRAY :levels, '$[*]' COLUMNS (p BIGINT PATH '$')) AS v", first(" = v.p", claimOrder(l, "t"))),
		fmt.Sprintf("SELECT MIN(%s) AS settle_a FROM %s WHERE %s", next, byClaimIndex(l), where(l.Mine("t"), p+" NOT IN :levels", later, aboveFloor(l, "t"))),
	}
	if !l.Column(schema.RolePriority).NotNull { // with the priority in the order, MariaDB sorts all rows
		queries = append(queries, "SELECT "+first(" IS NULL", "t."+l.Q(schema.RoleRetryAfter))+" AS settle_a")
	}
	return queries
}

// LockRows implements schema.Server.
func (d dialect) LockRows(l *schema.Layout, limit string) string {
	return d.lockDue(l, limit, locksClaimEntry(l), append(l.FieldList("t"), transactionName)...)
}

// locksClaimEntry returns a condition that locks the entry of row t in the claim index, if the row was
// found by its id. Otherwise another claim would lock that entry before it skips the row, and InnoDB
// would keep the lock. The row's settlement would then wait until that claim's handler has ended.
func locksClaimEntry(l *schema.Layout) string {
	if l.Index.Bypassed == "" || l.Index.Bypassed == l.Index.Claim {
		return ""
	}
	same := []string{l.Mine("e")}
	for _, r := range []schema.Role{schema.RolePriority, schema.RoleRetryAfter, schema.RoleID} {
		if l.Has(r) {
			same = append(same, fmt.Sprintf("e.%s <=> t.%[1]s", l.Q(r)))
		}
	}
	return fmt.Sprintf("(SELECT 1 FROM %s AS e FORCE INDEX FOR JOIN (%s) WHERE %s LIMIT 1%s) IS NOT NULL",
		l.Ref(), quote(l.Index.Bypassed), where(same...), skipLocked)
}

// Peek implements schema.Dialect.
func (d dialect) Peek(l *schema.Layout, hold bool) []string {
	id := l.Out(schema.RoleID, "t")
	switch {
	case !l.FIFO && hold:
		return []string{d.lockDue(l, ":limit", unleased(l, "t"), id)}
	case !l.FIFO:
		return []string{selectDue(l, ":limit", unleased(l, "t"), id)}
	}
	lines := []string{pickLine(l)}
	if l.Has(schema.RoleKey) {
		lines = []string{pickHeads(l), pickKeys(l)}
	}
	for i, ids := range lines {
		if hold {
			lines[i] = d.lockListed(l, ids, id)
		} else { // the runs of pickHeads lock their rows even so
			lines[i] = d.withoutSnapshotCheck(selectListed(l, ids, id, ""))
		}
	}
	return lines
}

// Among implements schema.Dialect.
func (dialect) Among(_ *schema.Layout, id string) string { return id + " IN :among" }

// rowLockName returns the name of a row's advisory lock. Lock names are server-wide and limited to 64
// characters.
func rowLockName(l *schema.Layout, name string) string { return lockName(l, "key", name) }

func lockName(l *schema.Layout, kind, name string) string {
	database := "DATABASE()"
	switch home := literal(l.Place()); {
	case l.Schema != "":
		database = home
	case l.Place() != strings.ToLower(l.Place()): // match DATABASE(), which other versions of settle use
		database = fmt.Sprintf("IF(@@lower_case_table_names = 0, %s, LOWER(%[1]s))", home)
	case l.Place() != "":
		database = home
	}
	return fmt.Sprintf("CONCAT('settle:', SHA2(CONCAT(CAST(%s AS BINARY), '/%s/', %s), 224))", database, kind, name)
}

// TryLocks implements schema.Server. It tries the first row of each lock name in claim order, and
// stops when it has enough locks.
func (dialect) TryLocks(l *schema.Layout, name string) string {
	exprs := []string{l.Out(schema.RoleID, "t") + " AS settle_a", rowLockName(l, name) + " AS settle_b", uncoveredColumn(l)}
	var by []string // the sort keys, because MariaDB does not keep the order of a subquery
	for _, r := range []schema.Role{schema.RolePriority, schema.RoleRetryAfter, schema.RoleID} {
		if l.Has(r) {
			as := fmt.Sprintf("settle_by%d", len(by))
			exprs = append(exprs, "t."+l.Q(r)+" AS "+as)
			by = append(by, as+map[schema.Role]string{schema.RolePriority: " DESC"}[r])
		}
	}
	order := strings.Join(by, ", ")
	return fmt.Sprintf("SELECT r.settle_a, r.settle_b FROM ("+
		"SELECT q.settle_a, q.settle_b FROM ("+
		"SELECT c.*, ROW_NUMBER() OVER (PARTITION BY settle_b ORDER BY %s) AS settle_first FROM (%s) AS c) AS q "+
		"WHERE q.settle_first = 1 ORDER BY %s LIMIT :scan) AS r WHERE GET_LOCK(r.settle_b, 0) = 1 LIMIT :limit",
		order, selectDue(l, ":scan", "("+rowLockName(l, name)+" IN :held) IS NOT TRUE", exprs...), order)
}

// Candidates implements schema.Dialect. It is unused, because the server holds the locks.
func (dialect) Candidates(*schema.Layout, string) string { return "" }

// ClaimOne implements schema.Dialect. It is unused; see ClaimMany.
func (dialect) ClaimOne(*schema.Layout) string { return "" }

// saveClock stores the time, and savedClock makes conditions use it.
const saveClock = "SET @settle_utc = UTC_TIMESTAMP(6), @settle_now = NOW(6)"

var savedClock = strings.NewReplacer("UTC_TIMESTAMP(6)", "@settle_utc", "NOW(6)", "@settle_now")

// ClaimMany implements schema.Server. The caller's advisory locks keep other consumers off the rows.
func (dialect) ClaimMany(l *schema.Layout) string {
	mine := where("t."+l.Q(schema.RoleID)+" IN :ids", l.Mine("t"), due(l, "t"))
	take := fmt.Sprintf("SELECT %s FROM %s AS t WHERE ", l.Fields("t"), l.Ref())
	if !l.Has(schema.RoleAttempt) {
		return take + mine
	}
	mine = savedClock.Replace(mine) // otherwise a row that becomes due after the UPDATE is returned uncounted
	attempt := "t." + l.Q(schema.RoleAttempt)
	count := fmt.Sprintf("UPDATE %s AS t SET %s = %s WHERE %s", l.Ref(), attempt, dialect{}.NextAttempt(l.Column(schema.RoleAttempt), attempt), mine)
	return saveClock + ";\n" + count + ";\n" + take + mine
}
