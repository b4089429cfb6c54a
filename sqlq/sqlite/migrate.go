package sqlite

import (
	"cmp"
	"context"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Migrate creates the tables of the sets, and adds the columns and indexes that existing ones lack:
//
//	err := db.Migrate(ctx, queue.Migrations(), scheduler.Migrations())
//
// It reads the actual schema and stores no version. If nothing is missing, it only reads. Several
// processes can call it concurrently, and a call that was interrupted can be repeated. It waits for
// long transactions until ctx ends. If a different table has one of the names, it changes nothing and
// returns a *settle.ConfigError.
//
// Other writers wait while an index is built.
func (d *DB) Migrate(ctx context.Context, sets ...sqlq.Migrations) error {
	return d.db.Migrate(ctx, sets...)
}

// IndexState reports whether the table has an index of that name. A failed build leaves none.
func (dialect) IndexState(ctx context.Context, ex driver.Execer, t *schema.Table, i *schema.Index) (exists, valid bool, err error) {
	exists, err = returnsRow(ctx, ex, "SELECT 1 FROM "+quote(cmp.Or(t.Schema, "main"))+".sqlite_master WHERE type = 'index' "+
		"AND name = ?1 COLLATE NOCASE AND tbl_name = ?2 COLLATE NOCASE", t.Name+"_"+i.Suffix, t.Name)
	return exists, exists, err
}

// LockTimedOut reports whether a statement exceeded the busy timeout.
func (dialect) LockTimedOut(err error) bool { return busy(err) }
