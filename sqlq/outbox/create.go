package outbox

import (
	"context"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/migrate"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// defaultIDType is the id type of a new records table, valid in every database. Unlike integers, such ids
// cannot collide with those of another outbox.
const defaultIDType = "varchar(32)"

// definitions returns the tables to create. records is nil if that table exists. The side table's ids
// get the type of the record ids.
func (b *Box) definitions(ctx context.Context, ex driver.Execer) (records, side *schema.Table, err error) {
	there, err := b.db.Dialect.Found(ctx, ex, b.table.Schema, b.table.Name)
	if err != nil {
		return nil, nil, err
	}
	idType := migrate.IDTypeOf(there, b.table.ID)
	if len(there) == 0 {
		idType = defaultIDType
		records = &schema.Table{Table: b.recordsTable()}
		records.IDType = idType
	}
	return records, &schema.Table{Table: b.sideTable(idType, 0)}, nil
}

// createStatements returns the statements that create the missing tables and indexes.
func (b *Box) createStatements(ctx context.Context, ex driver.Execer) ([]string, error) {
	records, side, err := b.definitions(ctx, ex)
	if err != nil {
		return nil, err
	}
	var all []string
	if records != nil {
		if all, err = b.db.CreateStatements(ctx, ex, records); err != nil {
			return nil, err
		}
	}
	there, err := b.db.Dialect.Found(ctx, ex, b.table.Schema, b.table.Side)
	if err != nil {
		return nil, err
	}
	if len(there) > 0 {
		l, err := b.db.Layout(ctx, ex, b.sideTable("", 0), b.name)
		if err != nil {
			return nil, asSideError(err, b.table.Side)
		}
		side.Unique = l.Unique // no index on a missing column
	}
	more, err := b.db.CreateStatements(ctx, ex, side)
	if err != nil {
		return nil, err
	}
	receipts, err := b.missingReceipts(ctx, ex)
	return slices.Concat(all, more, receipts), err
}

// Schema returns the SQL that creates the missing tables and indexes. It reads the existing tables
// and changes nothing.
func (b *Box) Schema(ctx context.Context) (string, error) {
	if b.invalid != nil {
		return "", b.invalid
	}
	all, err := b.createStatements(ctx, b.db.DB)
	if err != nil {
		return "", b.explain("reading the tables", err)
	}
	return strings.Join(all, ";\n\n") + ";\n", nil
}

// isCreated reports whether all tables and the side table's indexes exist.
func (b *Box) isCreated(ctx context.Context) (bool, error) {
	if made, err := b.db.Made(ctx, &schema.Table{Table: b.sideTable("", 0)}); err != nil || !made {
		return false, err
	}
	if receipts, err := b.findReceipts(ctx, b.db.DB); receipts == nil {
		return false, err
	}
	records, err := b.db.Dialect.Found(ctx, b.db.DB, b.table.Schema, b.table.Name)
	return len(records) > 0, err
}

// CreateTable creates the outbox's three tables and their indexes if they are missing. It
// never alters the columns of an existing table, and returns a [*settle.ConfigError] if one is
// unsuitable. If nothing is missing it only reads.
func (b *Box) CreateTable(ctx context.Context) error {
	if b.invalid != nil {
		return b.invalid
	}
	var made bool
	err := database.RetryTx(ctx, b.db, func() (err error) {
		if made, err = b.isCreated(ctx); err == nil && made {
			_, err = b.read(ctx, b.db.DB)
		}
		return err
	})
	if err != nil || made {
		return b.explain("creating the tables", err)
	}
	return b.explain("creating the tables", database.CommitDDL(ctx, b.db, func(ex driver.Execer) error {
		if err := b.checkExistingRecords(ctx, ex); err != nil {
			return err
		}
		all, err := b.createStatements(ctx, ex)
		if err != nil {
			return err
		}
		if err := table.ExecAll(ctx, ex, all); err != nil {
			return err
		}
		_, err = b.read(ctx, ex)
		return err
	}))
}

// checkExistingRecords validates the columns of the records table, if it exists. MySQL could not roll
// back the creation of a side table for it.
func (b *Box) checkExistingRecords(ctx context.Context, ex driver.Execer) error {
	found, err := b.db.Dialect.Found(ctx, ex, b.table.Schema, b.table.Name)
	if err != nil || len(found) == 0 {
		return err
	}
	_, err = b.db.Layout(ctx, ex, b.recordsTable(), b.name)
	return asRecordsError(err)
}
