package mysql

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is the SQL about keys that one message has at a time. The server does not say whether an INSERT ... ON DUPLICATE KEY UPDATE
// has inserted, and the number of rows depends on the connection's settings. What is kept by LAST_INSERT_ID is the connection's own,
// and an INSERT that finds another row leaves a word there that is no id.

// The words.
const (
	wordThere = "9223372036854775806"
	wordTaken = "9223372036854775805"
	wordFreed = "9223372036854775804" // the key was taken from a running row
)

// inserted has a row unless the last INSERT has left one of the words.
const inserted = "FROM DUAL WHERE LAST_INSERT_ID() NOT IN (" + wordThere + ", " + wordTaken + ")"

// Once implements engine.Dialect.
func (dialect) Once(l *engine.Layout, row, hold *engine.Insertion) []string {
	return keyedInsert(l, row, hold, "")
}

// OnceReturning is Once with the row id as a second column. The id of a duplicate comes from a
// locking read, which sees a row that is newer than the transaction's snapshot. That read locks the
// entry in the index of keys and not the row.
func (d dialect) OnceReturning(l *engine.Layout, row, hold *engine.Insertion) []string {
	all := keyedInsert(l, row, hold, ", "+d.newID(l))
	if hold != nil {
		return all
	}
	return append(all, fmt.Sprintf("SELECT NULL, %s FROM %s AS t WHERE LAST_INSERT_ID() = %s AND %s%s SKIP LOCKED",
		l.Out(engine.RoleID, "t"), l.Ref(), wordThere, l.HasKey(":group"), share))
}

// RowReturning inserts a row and returns its id.
func (d dialect) RowReturning(l *engine.Layout, row *engine.Insertion) []string {
	return []string{fmt.Sprintf("DO LAST_INSERT_ID(0);\n%s;\nSELECT %d, %s", row.Row(), engine.OnceDone, d.newID(l))}
}

// ReturnsID reports that only AUTO_INCREMENT values can be read back.
func (dialect) ReturnsID(c engine.Column) bool { return c.Kind == engine.KindInteger }

// newID is the id that the last INSERT has generated, or NULL.
func (d dialect) newID(l *engine.Layout) string {
	if !d.ReturnsID(l.Column(engine.RoleID)) {
		return "NULL"
	}
	return fmt.Sprintf("IF(LAST_INSERT_ID() IN (0, %s, %s, %s), NULL, LAST_INSERT_ID())", wordThere, wordTaken, wordFreed)
}

// share takes shared locks. Only these spellings accept NOWAIT and SKIP LOCKED, and each server
// reads the other's as a comment.
const share = " /*!80001 FOR SHARE */ /*M! LOCK IN SHARE MODE */"

// KeyGuards returns the statements around Once.
//
// An INSERT that waits for a key also blocks inserts into the gap before that key, where messages
// without a key go. Probe fails first. At REPEATABLE READ, the search for an absent key locks the
// same gap, so Peek lets Once skip that search. Pin is skipped as well: if the key has appeared
// since, ON DUPLICATE KEY UPDATE has locked its row.
func (dialect) KeyGuards(l *engine.Layout, waiting string) engine.KeyGuards {
	from := " FROM " + l.Ref() + " AS t WHERE "
	// InnoDB locks the row itself only if the query reads a column that is not in the index.
	column := engine.RoleID
	for _, r := range []engine.Role{engine.RolePayload, engine.RoleRetryAfter, engine.RoleAttempt} {
		if l.Has(r) {
			column = r
		}
	}
	// Once does not wait for a committed key, even if a handler has locked it, so Probe skips such a
	// key. The test is part of the search value, because InnoDB locks before it applies conditions.
	unseen := fmt.Sprintf("t.%s = IF((SELECT COUNT(*)%s%s) = 0, %s, NULL)", l.Q(engine.RoleUnique), from, l.HasKey(":group"), l.In(engine.RoleUnique, ":unique"))
	if l.Has(engine.RoleGroup) {
		unseen += " AND t." + l.Q(engine.RoleGroup) + " = " + l.In(engine.RoleGroup, ":group")
	}
	return engine.KeyGuards{
		Peek:      "SELECT COUNT(*) = 0, COUNT(*) > 0" + from + l.HasKey(":group"),
		Pin:       "SELECT t." + l.Q(column) + from + waiting + share + " SKIP LOCKED",
		Probe:     "SELECT 1" + from + unseen + share + " NOWAIT",
		ProbeHold: "SELECT 1" + from + l.HasKey(":hold_group") + share + " NOWAIT",
		Inserted:  inserted,
	}
}

// onceResult selects the result of the last INSERT from the word that it has left.
var onceResult = fmt.Sprintf("SELECT CASE LAST_INSERT_ID() WHEN %s THEN %d WHEN %s THEN %d ELSE %d END", wordThere, engine.OnceThere, wordTaken, engine.OnceTaken, engine.OnceDone)

// sameKey returns the conditions that a row has exactly the key :unique, in any group and in the
// group :group. They compare bytes, because a collation may ignore differences such as trailing
// spaces.
func sameKey(l *engine.Layout) (exact, same string) {
	key := func(value string) string { return "CAST(CONVERT(" + value + " USING utf8mb4) AS BINARY)" }
	exact = key(l.Q(engine.RoleUnique)) + " = " + key(":unique")
	same = exact + " AND " + l.Q(engine.RoleUnique) + " = " + l.In(engine.RoleUnique, ":unique")
	if l.Has(engine.RoleGroup) {
		same += " AND " + l.Q(engine.RoleGroup) + " = " + l.In(engine.RoleGroup, ":group")
	}
	return exact, same
}

// OnceWaiting inserts a row whose key is held only while it waits.
//
// It first locks the existing row by its id, as a settlement does: the INSERT locks the index entry
// before the row, and could deadlock with one. A locking search by key would also lock the gap of an
// absent key at REPEATABLE READ.
func (d dialect) OnceWaiting(l *engine.Layout, row *engine.Insertion, waits func(string) string, replace string) []string {
	id, hasKey := l.Q(engine.RoleID), l.HasKey(":group")
	_, same := sameKey(l)
	there := fmt.Sprintf("LAST_INSERT_ID() = %s AND %s", wordThere, hasKey)
	const noResult = ";\nSELECT NULL, NULL" // each text must have a result set
	all := []string{
		fmt.Sprintf("SELECT NULL, NULL FROM %s AS o WHERE o.%s = (SELECT t.%[2]s FROM %[1]s AS t WHERE %[3]s) FOR UPDATE", l.Ref(), id, hasKey),
		fmt.Sprintf("DO LAST_INSERT_ID(0);\n%s ON DUPLICATE KEY UPDATE %s = IF(LAST_INSERT_ID(IF(%s, IF(%s, %s, %s), %s)) = %[6]s, %[8]s, %[2]s)",
			row.Row(), l.Q(engine.RoleUnique), same, waits(""), wordThere, wordFreed, wordTaken, l.In(engine.RoleUnique, ":superseded")) + noResult,
		row.Select("FROM DUAL WHERE LAST_INSERT_ID() = "+wordFreed) + noResult,
	}
	if replace != "" {
		all = append(all, fmt.Sprintf("UPDATE %s AS t SET %s WHERE %s", l.Ref(), replace, there)+noResult)
	}
	return append(all, fmt.Sprintf("%s, COALESCE((SELECT %s FROM %s AS t WHERE %s FOR UPDATE), %s)", onceResult, l.Out(engine.RoleID, "t"), l.Ref(), there, d.newID(l)))
}

// keyedInsert is Once with more columns in its answer.
func keyedInsert(l *engine.Layout, row, hold *engine.Insertion, more string) []string {
	all := []string{"DO LAST_INSERT_ID(0)"}
	exact, same := sameKey(l)
	if hold == nil {
		// It looks first, without a lock: what comes after waits for a handler that has the row locked.
		look := fmt.Sprintf("FROM DUAL WHERE COALESCE((SELECT LAST_INSERT_ID(%s) FROM %s WHERE :absent = 0 AND %s), 0) = 0", wordThere, l.Ref(), same)
		all = append(all, fmt.Sprintf("%s ON DUPLICATE KEY UPDATE %s = IF(LAST_INSERT_ID(IF(%s, %s, %s)) = 0, NULL, %[2]s)",
			row.Select(look), l.Q(engine.RoleUnique), same, wordThere, wordTaken))
	} else {
		until, unique := l.Column(engine.RoleRetryAfter), l.Q(engine.RoleUnique)
		all = append(all, // one assignment after the other
			fmt.Sprintf("%s ON DUPLICATE KEY UPDATE %s = IF(%s <= %s, %s, %[2]s), %[3]s = IF(%[3]s <= %[4]s, %[6]s, IF(LAST_INSERT_ID(IF(%[7]s, %[8]s, %[9]s)) = 0, NULL, %[3]s))",
				hold.Row(), unique, quote(until.Name), now(until), l.In(engine.RoleUnique, ":unique"), dialect{}.Later(until, ":hold_for"), exact, wordThere, wordTaken),
			row.Select(inserted))
	}
	return []string{strings.Join(append(all, onceResult+more), ";\n")}
}

// KeepsApart implements engine.Dialect.
func (dialect) KeepsApart(ctx context.Context, db engine.Execer, l *engine.Layout) (bool, error) {
	found, err := indexesOf(ctx, db, l.Place(), l.Name)
	for _, x := range found {
		var names []string
		for _, c := range x.columns {
			if c.whole {
				names = append(names, quote(c.name))
			}
		}
		slices.Sort(names)
		if x.unique && len(names) == len(x.columns) && slices.Equal(names, slices.Sorted(slices.Values(l.KeyColumns()))) {
			return true, nil
		}
	}
	return false, err
}

// Expire implements engine.Dialect.
func (dialect) Expire(l *engine.Layout) string {
	id := l.Q(engine.RoleID)
	return fmt.Sprintf("DELETE o FROM %s AS o JOIN (SELECT t.%s AS settle_id FROM %s AS t WHERE t.%s = :hold_group AND t.%s IS NOT NULL AND t.%s <= %s LIMIT :limit%s) AS s ON o.%s = s.settle_id",
		l.Ref(), id, l.Ref(), l.Q(engine.RoleGroup), l.Q(engine.RoleUnique), l.Q(engine.RoleRetryAfter), now(l.Column(engine.RoleRetryAfter)), skip, id)
}
