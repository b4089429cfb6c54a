package postgres

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file changes a table that is in use. A column takes a moment, as the server touches no row for one with a constant default; but it waits for
// transactions that are open on the table, and others wait behind it. An index is made beside the work.

// AddColumn implements engine.Dialect. Rows that are there were not inserted now: the default is for those that come.
func (d dialect) AddColumn(t *engine.Table, r engine.Role) []string {
	as := engine.DefinitionOf(definitions, r)
	if r != engine.RoleCreatedAt {
		return []string{t.AddColumnSQL(d, r, as)}
	}
	kind, filled, _ := strings.Cut(as, " DEFAULT ")
	return []string{fmt.Sprintf("%s, ALTER COLUMN %s SET DEFAULT %s", t.AddColumnSQL(d, r, kind), quote(t.ColumnName(r)), filled)}
}

// AddIndex implements engine.Dialect. The server makes none beside the work for a table in partitions, and a unique one only over the column that these go by.
func (dialect) AddIndex(l *engine.Layout, i *engine.Index) (text string, alone bool) {
	if l.Column(engine.RoleID).Parted {
		if i.Unique {
			return "", false
		}
		return createIndex(&l.Table, i, nulls(l)), false
	}
	return strings.Replace(createIndex(&l.Table, i, nulls(l)), " IF NOT EXISTS", " CONCURRENTLY", 1), true
}

// DropIndex implements engine.Dialect.
func (d dialect) DropIndex(t *engine.Table, i *engine.Index) string {
	return "DROP INDEX CONCURRENTLY " + engine.QuotedName(d, t.Schema, indexName(t.Name, i.Suffix))
}

// Indexed implements engine.Dialect.
func (d dialect) Indexed(ctx context.Context, db engine.DB, l *engine.Layout, i *engine.Index) (there, taken bool, err error) {
	p, ok := db.(*pool)
	if !ok {
		return false, false, nil
	}
	c, err := p.p.Acquire(ctx)
	if err != nil {
		return false, false, err
	}
	defer c.Release()
	if there, err = catalogued(ctx, c.Conn(), l, i); there || err != nil {
		return there, false, err
	}
	err = c.QueryRow(ctx, "SELECT to_regclass($1::text) IS NOT NULL", engine.QuotedName(d, l.Schema, indexName(l.Name, i.Suffix))).Scan(&taken)
	return false, taken, err
}

// Widen implements engine.Dialect. The server touches no row for a text.
func (dialect) Widen(t *engine.Table, r engine.Role, c engine.Column) []string {
	kind, _, _ := strings.Cut(engine.DefinitionOf(definitions, r), " ")
	note := engine.Rewrites
	switch {
	case kind == "bigint" && (c.Type == "integer" || c.Type == "smallint"):
	case kind == "text" && c.Kind == engine.KindText && c.Length > 0:
		note = ""
	case kind == "timestamptz" && c.Kind == engine.KindTime && c.Digits < 6:
		kind = c.Type
	default:
		return nil
	}
	return []string{fmt.Sprintf("%sALTER TABLE %s ALTER COLUMN %s TYPE %s", note, engine.QuotedName(dialect{}, t.Schema, t.Name), quote(c.Name), kind)}
}
