package database

import (
	"context"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// poolChecker is a dialect that can run the part of Dialect.Check that needs no table.
type poolChecker interface {
	CheckPool(ctx context.Context, db driver.DB, source string) (weak []error, err error)
}

// CheckPool runs the start-up checks of a queue that concern the server and the pool's sessions. It
// returns warnings, and an error for a setting that would lose or corrupt data. Packages with a
// table of their own call it when they start.
func (db *Database) CheckPool(ctx context.Context, source string) (weak []error, err error) {
	d, ok := db.Dialect.(poolChecker)
	if !ok {
		return nil, nil
	}
	if weak, err = d.CheckPool(ctx, db.DB, source); err != nil {
		return nil, db.Dialect.Explain(source, err)
	}
	CheckForReplica(hook.SQLOnce(ctx), db)
	return weak, nil
}
