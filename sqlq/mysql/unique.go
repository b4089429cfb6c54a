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
)

// Once implements engine.Dialect.
func (dialect) Once(l *engine.Layout, row, hold *engine.Insertion) []string {
	answer := fmt.Sprintf("SELECT CASE LAST_INSERT_ID() WHEN %s THEN %d WHEN %s THEN %d ELSE %d END", wordThere, engine.OnceThere, wordTaken, engine.OnceTaken, engine.OnceDone)
	all := []string{"DO LAST_INSERT_ID(0)"}
	// A collation may take two keys for one, such as those that differ in a space at the end. The index keeps them apart, so that is told.
	key := func(value string) string { return "CAST(CONVERT(" + value + " USING utf8mb4) AS BINARY)" }
	exact := key(l.Q(engine.RoleUnique)) + " = " + key(":unique")
	if hold == nil {
		same := exact + " AND " + l.Q(engine.RoleUnique) + " = " + l.In(engine.RoleUnique, ":unique")
		if l.Has(engine.RoleGroup) {
			same += " AND " + l.Q(engine.RoleGroup) + " = " + l.In(engine.RoleGroup, ":group")
		}
		// It looks first, without a lock: what comes after waits for a handler that has the row locked.
		look := fmt.Sprintf("FROM DUAL WHERE COALESCE((SELECT LAST_INSERT_ID(%s) FROM %s WHERE %s), 0) = 0", wordThere, l.Ref(), same)
		all = append(all, fmt.Sprintf("%s ON DUPLICATE KEY UPDATE %s = IF(LAST_INSERT_ID(IF(%s, %s, %s)) = 0, NULL, %[2]s)",
			row.Select(look), l.Q(engine.RoleUnique), same, wordThere, wordTaken))
	} else {
		until, unique := l.Column(engine.RoleRetryAfter), l.Q(engine.RoleUnique)
		all = append(all, // one assignment after the other
			fmt.Sprintf("%s ON DUPLICATE KEY UPDATE %s = IF(%s <= %s, %s, %[2]s), %[3]s = IF(%[3]s <= %[4]s, %[6]s, IF(LAST_INSERT_ID(IF(%[7]s, %[8]s, %[9]s)) = 0, NULL, %[3]s))",
				hold.Row(), unique, quote(until.Name), now(until), l.In(engine.RoleUnique, ":unique"), dialect{}.Later(until, ":hold_for"), exact, wordThere, wordTaken),
			row.Select("FROM DUAL WHERE LAST_INSERT_ID() NOT IN ("+wordThere+", "+wordTaken+")"))
	}
	return []string{strings.Join(append(all, answer), ";\n")}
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
