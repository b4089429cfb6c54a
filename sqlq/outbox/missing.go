package outbox

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file recognizes an outbox that has not been created yet. It has no records, so it must not fail the
// calls that ask every outbox of a database handle.

// isMissing reports whether [Box.open] has failed with err because the records table does not exist.
func (b *Box) isMissing(ctx context.Context, ex driver.Execer, err error) bool {
	if !isConfigError(err) {
		return false
	}
	if columns, err := b.db.Dialect.Found(ctx, ex, b.table.Schema, b.table.Name); err != nil || len(columns) > 0 {
		return false
	}
	d, ok := b.db.Dialect.(tableHider)
	if !ok {
		return true
	}
	_, err = b.store.QueryRow(ctx, ex, "SELECT 1 FROM "+b.store.Ref()+" WHERE 1 = 0", schema.Args{}, new(int))
	return d.NoSuchTable(err)
}

// tableHider is a dialect whose catalog omits the tables on which the account has no privilege.
type tableHider interface {
	// NoSuchTable reports whether a statement has failed because its table does not exist.
	NoSuchTable(err error) bool
}
