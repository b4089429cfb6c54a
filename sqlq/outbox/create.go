package outbox

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// ourIDs is the type of the ids of the table that CreateTable makes, in the words of every
// database. They are no small numbers, so that an id of another outbox is never taken for one of this.
const ourIDs = "varchar(32)"

// wanted are the tables as they are made, of which records is nil if it is there. The ids of the side table have the type of those of the records.
func (b *Box) wanted(ctx context.Context, ex driver.Execer) (records, side *schema.Table, err error) {
	there, err := b.db.Dialect.Found(ctx, ex, b.table.Schema, b.table.Name)
	if err != nil {
		return nil, nil, err
	}
	idType := ""
	if len(there) == 0 {
		idType = ourIDs
		records = &schema.Table{Table: b.recordsTable()}
		records.IDType = idType
	}
	for _, c := range there {
		if c.Name == b.table.ID && c.Kind != schema.KindInteger {
			idType = c.Type
			if c.Length > 0 {
				idType = fmt.Sprintf("%s(%d)", c.Type, c.Length)
			}
		}
	}
	return records, &schema.Table{Table: b.sideTable(idType, 0)}, nil
}

// schema returns the statements that make what is missing.
func (b *Box) schema(ctx context.Context, ex driver.Execer) ([]string, error) {
	records, side, err := b.wanted(ctx, ex)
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
			return nil, inTheirs(err, b.table.Side)
		}
		side.Unique = l.Unique // no index on a column that is not there
	}
	more, err := b.db.CreateStatements(ctx, ex, side)
	return append(all, more...), err
}

// Schema returns the SQL that creates the missing tables and indexes. It reads the existing tables
// and changes nothing.
func (b *Box) Schema(ctx context.Context) (string, error) {
	if b.invalid != nil {
		return "", b.invalid
	}
	all, err := b.schema(ctx, b.db.DB)
	if err != nil {
		return "", b.explain("reading the tables", err)
	}
	return strings.Join(all, ";\n\n") + ";\n", nil
}

// made reports whether there is nothing left for CreateTable to make.
func (b *Box) made(ctx context.Context) (bool, error) {
	if made, err := b.db.Made(ctx, &schema.Table{Table: b.sideTable("", 0)}); err != nil || !made {
		return false, err
	}
	records, err := b.db.Dialect.Found(ctx, b.db.DB, b.table.Schema, b.table.Name)
	return len(records) > 0, err
}

// CreateTable creates the outbox table, the side table and their indexes if they are missing. It
// never alters the columns of an existing table, and returns a [*settle.ConfigError] if one is
// unsuitable. If nothing is missing it only reads.
func (b *Box) CreateTable(ctx context.Context) error {
	if b.invalid != nil {
		return b.invalid
	}
	made, err := b.made(ctx)
	if err == nil && made {
		_, err = b.read(ctx, b.db.DB)
	}
	if err != nil || made {
		return b.explain("creating the tables", err)
	}
	return b.explain("creating the tables", b.db.Commit(ctx, func(ex driver.Execer) error {
		all, err := b.schema(ctx, ex)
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
