package schema

import (
	"context"

	"github.com/settlemq/settle/internal/keylookup"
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
	// the value of param. That value meets [keylookup.NeedsNoEscape].
	MayHaveHeader(c Column, ref, name, param string) string
	// SearchedPayload returns an expression for the Payload column ref that has the same runs of printable
	// ASCII as the body, and that is compared byte by byte. NULL means that the content is unknown.
	SearchedPayload(c Column, ref string) string
	// Contains returns the condition that text, which is based on SearchedPayload, contains the value of param.
	// That value is printable ASCII.
	Contains(text, param string) string
	// WalkedCompleted returns the table, aliased as t, for a query that reads a range of the index of
	// completed rows.
	WalkedCompleted(l *Layout) string
	// KeyLookups reads which indexes find rows by their Key and Unique columns.
	KeyLookups(ctx context.Context, ex driver.Execer, l *Layout) (keylookup.Indexes, error)
	// CreateKeyLookup returns the statement that adds an index on the Key column to a live table.
	CreateKeyLookup(l *Layout) string
}
