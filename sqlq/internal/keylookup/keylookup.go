// Package keylookup has what the SQL dialects share for a search by an exact value.
package keylookup

import "fmt"

// Indexes describes the indexes that find rows by key.
type Indexes struct {
	// ByKey and ByUnique are FROM clauses, with the alias t, for a query by that column. Each is empty
	// if no index serves such a query.
	ByKey, ByUnique string
	// AnyGroup is set if the index of ByUnique begins with the Group column. It is a condition that
	// lists the groups, so that the index serves a query across them.
	AnyGroup string
}

// Suffix ends the name of the recommended index on the Key column.
const Suffix = "by_key"

// NeedsNoEscape reports whether text is ASCII that JSON can hold without escapes.
func NeedsNoEscape(text string) bool {
	for i := range len(text) {
		if c := text[i]; c < ' ' || c > '~' || c == '"' || c == '\\' {
			return false
		}
	}
	return true
}

// GroupsWithUniqueKeys returns a query for the groups that have unique keys, with one index lookup for
// each. table is a FROM clause with the alias t, and group and unique are its quoted columns.
func GroupsWithUniqueKeys(table, group, unique string) string {
	first := func(and string) string {
		return fmt.Sprintf("SELECT t.%s FROM %s WHERE t.%s IS NOT NULL AND t.%[1]s %[4]s ORDER BY t.%[1]s LIMIT 1", group, table, unique, and)
	}
	return fmt.Sprintf("WITH RECURSIVE settle_groups (name) AS (SELECT (%s) UNION ALL SELECT (%s) FROM settle_groups AS g WHERE g.name IS NOT NULL) "+
		"SELECT name FROM settle_groups", first("IS NOT NULL"), first("> g.name"))
}
