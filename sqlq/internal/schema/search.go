package schema

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Searcher narrows a search for jobs in SQL. Without it, a search reads every row of its range.
//
// Its conditions may be true for too many rows, because Go checks each candidate. They must not miss a
// row, and must not fail for any content of the column.
type Searcher interface {
	// MayEqual returns a condition that is true if the column ref is read as value, which is bound to
	// param. An index on the column can serve it. It is empty if there is no safe condition. The value
	// fits the column; see [Layout.Misfit].
	MayEqual(c Column, ref, param, value string) string
	// MayHaveHeader returns a condition that is true if the Headers column ref has the named header with
	// the value of param. That value meets [NeedsNoEscape].
	MayHaveHeader(c Column, ref, name, param string) string
	// WalkedCompleted returns the table, aliased as t, for a query that reads a range of the index of
	// completed rows.
	WalkedCompleted(l *Layout) string
	// KeyLookups reads which indexes find rows by their Key and Unique columns.
	KeyLookups(ctx context.Context, ex driver.Execer, l *Layout) (KeyLookups, error)
	// CreateKeyLookup returns the statement that adds an index on the Key column to a live table.
	CreateKeyLookup(l *Layout) string
}

// KeyLookups describes the indexes that find rows by key.
type KeyLookups struct {
	// ByKey and ByUnique are FROM clauses, with the alias t, for a query by that column. Each is empty
	// if no index serves such a query.
	ByKey, ByUnique string
	// AnyGroup is set if the index of ByUnique begins with the Group column. It is a condition that
	// lists the groups, so that the index serves a query across them.
	AnyGroup string
}

// KeyLookupSuffix ends the name of the recommended index on the Key column.
const KeyLookupSuffix = "by_key"

// NeedsNoEscape reports whether text is ASCII that JSON can hold without escapes.
func NeedsNoEscape(text string) bool { return isPlain(text) }

// GroupsWithUniqueKeys returns a query for the groups that have unique keys, with one index lookup for
// each. table is a FROM clause with the alias t.
func GroupsWithUniqueKeys(l *Layout, table string) string {
	first := func(and string) string {
		group := "t." + l.Q(RoleGroup)
		return l.d.First(fmt.Sprintf("SELECT %s FROM %s WHERE t.%s IS NOT NULL AND %[1]s %[4]s ORDER BY %[1]s", group, table, l.Q(RoleUnique), and), 1)
	}
	return fmt.Sprintf("WITH RECURSIVE settle_groups (name) AS (SELECT (%s) UNION ALL SELECT (%s) FROM settle_groups AS g WHERE g.name IS NOT NULL) "+
		"SELECT name FROM settle_groups", first("IS NOT NULL"), first("> g.name"))
}
