package outbox

import (
	"context"
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/migrate"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Migrations returns the numbered schema migrations that create the tables, for Migrate or a
// migration tool. For an existing custom outbox table, create the side table with Migrate,
// [Box.CreateTable] or [Box.Diff] instead of a tool.
func (b *Box) Migrations() sqlq.Migrations {
	if b.invalid != nil {
		return database.NoMigrations(b.db, b.invalid)
	}
	records := schema.Table{Table: b.recordsTable()}
	side := schema.Table{Table: b.sideTable(defaultIDType, 0)}
	records.IDType = defaultIDType
	d := b.db.Dialect
	receipts := b.receiptsTable(b.table.Schema).Migrations(b.createReceipts())
	receipts[0].Version = receiptsVersion
	return slices.Concat(sqlq.Migrations{migrate.First(&records, d, 1)}, migrate.SideMigrations(&side, records.Table, d), receipts)
}

// Diff returns the SQL that brings the tables up to date: missing tables, and missing columns and
// indexes of the side table. It returns "" if they are up to date. Diff changes nothing.
func (b *Box) Diff(ctx context.Context) (string, error) {
	if b.invalid != nil {
		return "", b.invalid
	}
	records, side, err := b.definitions(ctx, b.db.DB)
	if err != nil {
		return "", b.explain("reading the tables", err)
	}
	var all []string
	if records != nil {
		if all, err = b.db.CreateStatements(ctx, b.db.DB, records); err != nil {
			return "", b.explain("reading the tables", err)
		}
	}
	lacks, err := b.db.Lacks(ctx, side.Table, b.name)
	if err != nil {
		return "", b.explain("comparing the side table", asSideError(err, b.table.Side))
	}
	receipts, err := b.missingReceipts(ctx, b.db.DB)
	if err != nil {
		return "", b.explain("reading the tables", err)
	}
	return sqlq.SQL(slices.Concat(all, lacks, receipts)), nil
}
