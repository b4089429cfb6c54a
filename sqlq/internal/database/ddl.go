package database

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// ddlPooler is for a Durable pool whose connections would sort a whole table in memory to build an
// index. Without it, DDL runs on Durable.
type ddlPooler interface {
	// DDLPool returns a durable pool for statements that create or alter tables and indexes.
	DDLPool() driver.DB
}

func (db *Database) ddlPool() driver.DB {
	if p, ok := db.Durable.(ddlPooler); ok {
		return p.DDLPool()
	}
	return db.Durable
}

// CommitDDL is like [CommitLimited], for work that may build an index on an existing table.
func CommitDDL(ctx context.Context, db *Database, work func(driver.Execer) error) error {
	return db.retryPatiently(ctx, func() error { return TransactLimited(ctx, db, db.ddlPool(), work) })
}
