package sqlite

import (
	"context"
	"errors"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file alters a live table. Adding a column is cheap, because SQLite rewrites no row. Building
// an index blocks writers.

// AddColumn implements engine.Dialect. An added column gets a constant instead of a computed default.
func (d dialect) AddColumn(t *engine.Table, r engine.Role) []string {
	as := engine.DefinitionOf(definitions, r)
	if r == engine.RoleRetryAfter {
		as = "INTEGER NOT NULL DEFAULT 0"
	}
	return []string{t.AddColumnSQL(d, r, as)}
}

// AddIndex implements engine.Dialect.
func (dialect) AddIndex(l *engine.Layout, i *engine.Index) (text string, alone bool) {
	return strings.Replace(createIndex(&l.Table, i), " IF NOT EXISTS", "", 1), false
}

// DropIndex implements engine.Dialect.
func (dialect) DropIndex(t *engine.Table, i *engine.Index) string {
	return "DROP INDEX " + indexName(t, i)
}

// Indexed implements engine.Dialect.
func (dialect) Indexed(ctx context.Context, db engine.DB, l *engine.Layout, i *engine.Index) (there, taken bool, err error) {
	if there, err = hasIndexes(ctx, db, l, []engine.Index{*i}); there || err != nil {
		return there, false, err
	}
	var in any
	if l.Schema != "" {
		in = l.Schema
	}
	rows, err := db.Query(ctx, "SELECT 1 FROM pragma_index_list(?1, ?2) WHERE name = ?3 COLLATE NOCASE", l.Name, in, l.Name+"_"+i.Suffix)
	if err != nil {
		return false, false, err
	}
	taken = rows.Next()
	return false, taken, errors.Join(rows.Err(), rows.Close())
}
