package mysql

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the parts of the statements in unique.go that keep InnoDB from locking more than
// the key. A locking search for an absent key locks a gap at REPEATABLE READ. An INSERT that meets
// the key locks the gap before it, and on MySQL also the end of the table. The row that has the key,
// its holder, is therefore found without a lock and then locked by its id, as a settlement does.
//
// Session variables carry the results, so that all statements take one round trip.
//
// InnoDB's duplicate check still locks more than the key in these cases, until the transaction ends:
//
//   - A finished job had the key and its row is not yet purged, or the key is taken from a running job:
//     the gaps before and after the key, and the next key.
//   - A running job holds the key with the default scope, on MariaDB at REPEATABLE READ: the gap before it.
//   - Another transaction inserted the key, and had not committed when this one read: the gap before it.
//     MySQL at REPEATABLE READ also locks the end of the table. At that level, this case covers every key
//     that is newer than the snapshot.
//
// Messages without a key sort before the first key of their queue, so they can fall into such a gap, as can
// those of an adjacent queue. Two transactions that both lock the gap between their keys can deadlock.

// findHolder sets @settle_id to the id of the holder in :group, or to NULL. It takes no lock, and clears
// @settle_word.
func findHolder(l *schema.Layout) string {
	return "SELECT " + holderID(l, l.HasKey(":group")) + ", NULL INTO @settle_id, @settle_word"
}

// findHold is findHolder for a hold. The snapshot may lack one that is [schema.ReservedByKey], so MySQL reads that
// with the lock that the transaction already has. Inserting it again would lock the end of the table. On MariaDB
// the insert is harmless, and the read would lock a gap.
func findHold(l *schema.Layout) string {
	reserved := keyIf(l, ":hold_group", fmt.Sprintf(":absent = %d", schema.ReservedByKey), "NULL") + " /*!80001 FOR UPDATE */"
	return fmt.Sprintf("SELECT COALESCE(%s, %s), NULL INTO @settle_id, @settle_word", holderID(l, reserved), holderID(l, l.HasKey(":hold_group")))
}

func holderID(l *schema.Layout, condition string) string {
	return fmt.Sprintf("(SELECT t.%s FROM %s AS t WHERE %s)", l.Q(schema.RoleID), l.Ref(), condition)
}

// readHolder locks the row @settle_id, if there is one, and sets @settle_word to an expression of it.
func readHolder(l *schema.Layout, marker, lock string) string {
	return onMariaDBIf("@settle_id IS NOT NULL", fmt.Sprintf("SELECT (SELECT %s FROM %s AS t WHERE %s%s) INTO @settle_word", marker, l.Ref(), hasID(l, "@settle_id"), lock))
}

// updateHolder applies assignments to the row @settle_id if a condition holds.
func updateHolder(l *schema.Layout, condition, set string) string {
	return onMariaDBIf(condition, fmt.Sprintf("UPDATE %s AS t SET %s WHERE %s", l.Ref(), set, hasID(l, "IF("+condition+", @settle_id, NULL)")))
}

// hasID selects a row t by its id. A NULL variable has a collation of its own, which must not decide.
func hasID(l *schema.Layout, id string) string {
	return "t." + l.Q(schema.RoleID) + " = " + collated(l.Column(schema.RoleID), id)
}

// lockHolder locks the holder that find finds in a group, and evaluates marker for it. It applies the assignments in
// free if the result is markerFreed. LAST_INSERT_ID is then markerDuplicate, markerConflict or 0.
func lockHolder(l *schema.Layout, find, group, marker, free string) []string {
	return []string{
		find,
		readHolder(l, fmt.Sprintf("IF(%s, %s, NULL)", l.HasKey(group), marker), " FOR UPDATE"),
		updateHolder(l, "@settle_word = "+markerFreed, free),
		fmt.Sprintf("DO LAST_INSERT_ID(IF(@settle_word IN (%s, %s), @settle_word, 0))", markerDuplicate, markerConflict),
	}
}

// findUnseen sets @settle_there to whether the key is taken. Unless @settle_word already says so, a
// locking read then sets @settle_id. MariaDB would use no index for a search by LAST_INSERT_ID.
func findUnseen(l *schema.Layout, lock string) string {
	const unseen = "@settle_there AND NOT (@settle_word <=> " + markerDuplicate + ")"
	return "SET @settle_there = (LAST_INSERT_ID() IN (" + markerDuplicate + ", " + markerSeen + "));\n" +
		onMariaDBIf(unseen, fmt.Sprintf("SELECT t.%s INTO @settle_id FROM %s AS t WHERE %s%s", l.Q(schema.RoleID), l.Ref(), keyIf(l, ":group", unseen, "NULL"), lock))
}

// holderResult returns the id of a duplicate after findUnseen.
const holderResult = "SELECT NULL, IF(@settle_there, @settle_id, NULL)"

// keyIf selects the holder t in a group if a condition holds, and else searches for the key
// otherwise. The condition is part of the search value, because InnoDB locks before it applies one.
func keyIf(l *schema.Layout, group, condition, otherwise string) string {
	key := l.In(schema.RoleUnique, ":unique")
	return strings.Replace(l.HasKey(group), key, fmt.Sprintf("IF(%s, %s, %s)", condition, key, otherwise), 1)
}

// insertIf inserts row if a condition holds. rest follows the values. MariaDB gets INSERT ... VALUES,
// because its INSERT ... SELECT holds the table's AUTO-INC lock while it waits.
func insertIf(condition string, row *schema.Insertion, rest string) string {
	return onMariaDBIf(condition, fmt.Sprintf("%s /*M! VALUES ( */ /*!80001 SELECT */ %s /*!80001 FROM DUAL WHERE %s */ /*M! ) */%s",
		row.Head(), strings.Join(row.Values, ", "), condition, rest))
}

// onMariaDBIf makes MariaDB skip a statement unless a condition without parameters holds. MySQL has
// no such syntax and needs none: unlike MariaDB, it locks nothing in a search for NULL.
func onMariaDBIf(condition, statement string) string {
	return "/*M! IF " + condition + " THEN */ " + statement + " /*M! ; END IF */"
}
