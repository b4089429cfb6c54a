package outbox

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/driver"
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
	return admin.ConfirmAbsent(ctx, b.db, ex, b.store.Ref()) == nil
}
