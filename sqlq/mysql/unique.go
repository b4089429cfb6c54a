package mysql

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the SQL for unique keys. The server does not report whether an INSERT ... ON
// DUPLICATE KEY UPDATE has inserted, and the affected row count depends on the connection's settings.
// So an INSERT that finds another row stores a marker in LAST_INSERT_ID, which is local to the
// connection.

// The markers are too large to be ids.
const (
	markerDuplicate = "9223372036854775806"
	markerConflict  = "9223372036854775805"
	markerFreed     = "9223372036854775804" // the key was taken from a running row
	markerExpired   = "9223372036854775803" // the key was taken from an expired row, and the INSERT must run again
	markerSeen      = "9223372036854775802" // like markerDuplicate, for the holder @settle_id
)

// inserted is the condition that no statement has found the key taken.
const inserted = "LAST_INSERT_ID() NOT IN (" + markerDuplicate + ", " + markerConflict + ", " + markerExpired + ", " + markerSeen + ")"

// Once implements schema.Dialect.
func (dialect) Once(l *schema.Layout, row, hold *schema.Insertion) []string {
	return keyedInsert(l, row, hold, "")
}

// OnceReturning is Once with the row id as a second column. The id of a duplicate that Peek has not
// seen comes from a locking read, which sees a row that is newer than the transaction's snapshot.
// That read locks the entry in the index of keys and not the row. If another publisher has locked the
// entry, the id comes from the snapshot.
func (d dialect) OnceReturning(l *schema.Layout, row, hold *schema.Insertion) []string {
	all := keyedInsert(l, row, hold, ", "+d.newID(l))
	if hold != nil {
		return all
	}
	return append(all, findHolder(l)+";\nSET @settle_word = IF(LAST_INSERT_ID() = "+markerSeen+", "+markerDuplicate+", NULL);\n"+findUnseen(l, share+" SKIP LOCKED")+";\n"+holderResult)
}

// RowReturning inserts a row and returns its id.
func (d dialect) RowReturning(l *schema.Layout, row *schema.Insertion) []string {
	return []string{fmt.Sprintf("DO LAST_INSERT_ID(0);\n%s;\nSELECT %d, %s", row.Row(), schema.OnceDone, d.newID(l))}
}

// ReturnsID reports that only AUTO_INCREMENT values can be read back.
func (dialect) ReturnsID(c schema.Column) bool { return c.Kind == schema.KindInteger }

// newID is the id that the last INSERT has generated, or NULL.
func (d dialect) newID(l *schema.Layout) string {
	if !d.ReturnsID(l.Column(schema.RoleID)) {
		return "NULL"
	}
	return fmt.Sprintf("IF(LAST_INSERT_ID() IN (0, %s, %s, %s, %s, %s), NULL, LAST_INSERT_ID())", markerDuplicate, markerConflict, markerFreed, markerExpired, markerSeen)
}

// share takes shared locks. Only these spellings accept NOWAIT and SKIP LOCKED, and each server
// reads the other's as a comment.
const share = " /*!80001 FOR SHARE */ /*M! LOCK IN SHARE MODE */"

// PastSnapshot returns query as a read of the latest committed rows, which takes shared locks.
func (dialect) PastSnapshot(query string) string { return query + share }

// KeyGuards returns the statements around Once.
//
// An INSERT that waits for a key also blocks inserts into the gap before that key, where messages
// without a key go. Probe fails first. At REPEATABLE READ, the search for an absent key locks the
// same gap, and so does any search by key on MariaDB. Peek lets Once skip that search: :absent is 1
// if the key is absent, and 2 if the snapshot has its row, which Once then reads by id. No Pin follows,
// because Once reads current data.
func (dialect) KeyGuards(l *schema.Layout, waiting string) schema.KeyGuards {
	from := " FROM " + l.Ref() + " AS t WHERE "
	// InnoDB locks the row itself only if the query reads a column that is not in the index.
	column := schema.RoleID
	for _, r := range []schema.Role{schema.RolePayload, schema.RoleRetryAfter, schema.RoleAttempt} {
		if l.Has(r) {
			column = r
		}
	}
	// Once does not wait for a committed key, even if a handler has locked it, so Probe skips such a
	// key. It searches for the empty key then, because MariaDB would lock the rows whose key is NULL.
	unseen := keyIf(l, ":group", "(SELECT COUNT(*)"+from+l.HasKey(":group")+") = 0", "''")
	// At REPEATABLE READ, the read by id takes a shared lock on the row. With RowLock, it would wait for a
	// running handler, and no claim queues for a locked row. The search by key locks only the index there.
	present := 2
	if l.Locked() {
		present = 0
	}
	return schema.KeyGuards{
		Peek:      fmt.Sprintf("SELECT IF(COUNT(*) = 0, 1, %d), 0", present) + from + l.HoldsKey(),
		Pin:       "SELECT t." + l.Q(column) + from + waiting + share + " SKIP LOCKED",
		Probe:     "SELECT 1" + from + unseen + share + " NOWAIT",
		ProbeHold: "SELECT 1" + from + l.HasKey(":hold_group") + share + " NOWAIT",
		Lock:      "SELECT t." + l.Q(column) + from + l.HasKey(":group") + " FOR UPDATE NOWAIT",
		LockHold:  "SELECT t." + l.Q(column) + from + l.HasKey(":hold_group") + " FOR UPDATE NOWAIT",
		Inserted:  "FROM DUAL WHERE " + inserted,
	}
}

// onceResult selects the result of the last INSERT from its marker.
var onceResult = fmt.Sprintf("SELECT CASE LAST_INSERT_ID() WHEN %s THEN %d WHEN %s THEN %d WHEN %s THEN %d WHEN %s THEN %d ELSE %d END",
	markerDuplicate, schema.OnceThere, markerSeen, schema.OnceThere, markerConflict, schema.OnceTaken, markerExpired, schema.OnceExpired, schema.OnceDone)

// sameKey returns the conditions that a row has exactly the key :unique, in any group and in the
// group :group. They compare bytes, because a collation may ignore differences such as trailing
// spaces.
func sameKey(l *schema.Layout) (exact, same string) {
	key := func(value string) string { return "CAST(CONVERT(" + value + " USING utf8mb4) AS BINARY)" }
	exact = key(l.Q(schema.RoleUnique)) + " = " + key(":unique")
	same = exact + " AND " + l.Q(schema.RoleUnique) + " = " + l.In(schema.RoleUnique, ":unique")
	if l.Has(schema.RoleGroup) {
		same += " AND " + l.Q(schema.RoleGroup) + " = " + l.In(schema.RoleGroup, ":group")
	}
	return exact, same
}

// OnceWaiting inserts a row whose key is held only while it waits. Its INSERT meets the key only if
// the transaction cannot see the row that has it.
func (d dialect) OnceWaiting(l *schema.Layout, row *schema.Insertion, waits func(string) string, replace string) []string {
	key := l.Q(schema.RoleUnique)
	superseded := l.In(schema.RoleUnique, ":superseded")
	_, same := sameKey(l)
	marker := fmt.Sprintf("IF(%s, IF(%s, %s, %s), %s)", same, waits(""), markerDuplicate, markerFreed, markerConflict)
	// Once the key is freed, only a plain INSERT may follow. Its conflict with another index is an
	// error, which gives the key back to the running row.
	const freed = "(@settle_word <=> " + markerFreed + ")"
	all := append(lockHolder(l, findHolder(l), ":group", marker, key+" = "+superseded),
		insertIf(inserted+" AND NOT "+freed, row, fmt.Sprintf(" ON DUPLICATE KEY UPDATE %s = IF(LAST_INSERT_ID(%s) = %s, %s, %[1]s)", key, marker, markerFreed, superseded)),
		insertIf("LAST_INSERT_ID() = "+markerFreed+" OR "+freed, row, ""),
		findUnseen(l, " FOR UPDATE"))
	if replace != "" {
		all = append(all, updateHolder(l, "@settle_there", replace))
	}
	return []string{strings.Join(append(all, holderResult), ";\n"), onceResult + ", " + d.newID(l)}
}

// keyedInsert is Once with more columns in its result.
func keyedInsert(l *schema.Layout, row, hold *schema.Insertion, more string) []string {
	exact, same := sameKey(l)
	unique := l.Q(schema.RoleUnique)
	var all []string
	if hold == nil {
		// The search comes first, because the INSERT waits for a handler that has locked the row. It is
		// an INSERT of no rows: that reads current data at every isolation level, and locks nothing at
		// READ COMMITTED.
		search := *row
		search.Values = slices.Repeat([]string{"NULL"}, len(row.Values))
		loses := cmp.Or(l.LosesKey(), "FALSE")
		marker := fmt.Sprintf("IF(%s, IF(%s, %s, %s), %s)", same, loses, markerExpired, markerDuplicate, markerConflict)
		holds := same + " AND NOT " + loses
		byKey := fmt.Sprintf("(SELECT LAST_INSERT_ID(%s) FROM %s WHERE :absent = 0 AND %s)", markerDuplicate, l.Ref(), holds)
		seen := fmt.Sprintf("(SELECT LAST_INSERT_ID(%s) FROM %s WHERE :absent = 2 AND %s AND (%s) IS TRUE)",
			markerSeen, schema.TableByID(l), hasID(l, "@settle_id"), holds)
		all = []string{
			fmt.Sprintf("SELECT LAST_INSERT_ID(0), (SELECT t.%s FROM %s AS t WHERE :absent = 2 AND %s) INTO @settle_word, @settle_id", l.Q(schema.RoleID), l.Ref(), l.HasKey(":group")),
			search.Select(fmt.Sprintf("FROM DUAL WHERE COALESCE(%s, %s) = 0", seen, byKey)),
			insertIf(inserted, row, fmt.Sprintf(" ON DUPLICATE KEY UPDATE %s = IF(LAST_INSERT_ID(%s) = %s, %s, %[1]s)", unique, marker, markerExpired, l.In(schema.RoleUnique, ":superseded"))),
		}
	} else {
		until := l.Column(schema.RoleRetryAfter)
		over := quote(until.Name) + " <= " + now(until)
		later := dialect{}.Later(until, ":hold_for")
		held := fmt.Sprintf("IF(%s, %s, %s)", exact, markerDuplicate, markerConflict)
		key := l.In(schema.RoleUnique, ":unique")
		var own, ownIfOver string
		if hold.Owner != "" {
			own = fmt.Sprintf("%s = %s, ", hold.Owner, hold.OwnerValue())
			ownIfOver = fmt.Sprintf("%s = IF(%s, %s, %[1]s), ", hold.Owner, over, hold.OwnerValue())
		}
		all = append(lockHolder(l, findHold(l), ":hold_group", fmt.Sprintf("IF(%s, %s, %s)", over, markerFreed, held), own+fmt.Sprintf("%s = %s, %s = %s", unique, key, quote(until.Name), later)),
			insertIf("@settle_word IS NULL", hold, // the assignments run in order
				" ON DUPLICATE KEY UPDATE "+ownIfOver+fmt.Sprintf("%s = IF(%s, %s, %[1]s), %[4]s = IF(%[2]s, %[5]s, IF(LAST_INSERT_ID(%[6]s) = 0, NULL, %[4]s))", unique, over, key, quote(until.Name), later, held)),
			insertIf(inserted, row, ""))
	}
	return []string{strings.Join(append(all, onceResult+more), ";\n")}
}

// KeepsApart implements schema.Dialect.
func (dialect) KeepsApart(ctx context.Context, db driver.Execer, l *schema.Layout) (bool, error) {
	found, err := indexesOf(ctx, db, l.Place(), l.Name)
	return slices.ContainsFunc(found, func(x foundIndex) bool { return x.keepsApart(l) }), err
}

// keepsApart reports whether x is a unique index on exactly the columns of a unique key.
func (x foundIndex) keepsApart(l *schema.Layout) bool {
	var names []string
	for _, c := range x.columns {
		if c.whole {
			names = append(names, quote(c.name))
		}
	}
	slices.Sort(names)
	return x.unique && len(names) == len(x.columns) && slices.Equal(names, slices.Sorted(slices.Values(l.KeyColumns())))
}

// Expire implements schema.Dialect.
func (dialect) Expire(l *schema.Layout) string {
	id := l.Q(schema.RoleID)
	expired := fmt.Sprintf("SELECT t.%s AS settle_id FROM %s AS t WHERE t.%s = :hold_group AND t.%s IS NOT NULL AND t.%s <= %s LIMIT :limit%s",
		id, l.Ref(), l.Q(schema.RoleGroup), l.Q(schema.RoleUnique), l.Q(schema.RoleRetryAfter), now(l.Column(schema.RoleRetryAfter)), skipLocked)
	name, table := deleteTarget(l, "o")
	return fmt.Sprintf("DELETE %s FROM %s JOIN (%s) AS s ON %[1]s.%[4]s = s.settle_id", name, table, expired, id)
}
