package engine

import (
	"context"
	"errors"
	"reflect"
	"time"
)

// This file binds a table name to the schema that it first resolved to, and detects that the
// columns of a bound table have changed.

// bindPatience bounds the wait for a pooled connection on behalf of a caller's transaction, which
// may hold the last one.
const bindPatience = 2 * time.Second

// pathChecker is a dialect that can tell whether a session resolves a name as the pool would.
type pathChecker interface {
	// CheckPath returns an error if the session's settings may lead the name to another table.
	CheckPath(ctx context.Context, ex Execer, table string) error
}

// SchemaOf returns the schema that statements must name to reach a table: schema itself if it is
// set, otherwise the schema where the pool first found the table. The result does not depend on
// the search_path, USE or temporary tables of a later session. It is empty if the pool does not
// find the table. ex is the pool or the transaction that the caller works in.
func (db *Database) SchemaOf(ctx context.Context, ex Execer, schema, table string) (string, error) {
	switch {
	case schema != "":
		return schema, nil
	case db.Home != "":
		return db.Home, nil
	}
	if known, ok := db.homes.Load(table); ok {
		return known.(string), nil
	}
	home, err := db.resolve(ctx, ex, table)
	if err != nil || home == "" {
		return "", err
	}
	known, _ := db.homes.LoadOrStore(table, home)
	return known.(string), nil
}

// resolve looks a table up as the pool's connections do.
func (db *Database) resolve(ctx context.Context, ex Execer, table string) (string, error) {
	_, pool := ex.(DB)
	_, ours := ex.(Tx)
	if pool || ours || db.OneWriter {
		return db.Dialect.Home(ctx, ex, table)
	}
	wait, cancel := context.WithTimeout(ctx, bindPatience)
	defer cancel()
	home, err := db.Dialect.Home(wait, db.DB, table)
	if err == nil || ctx.Err() != nil {
		return home, err
	}
	if d, ok := db.Dialect.(pathChecker); ok {
		if err := d.CheckPath(ctx, ex, table); err != nil {
			return "", err
		}
	}
	return db.Dialect.Home(ctx, ex, table)
}

// find returns the schema that a table of this name is bound to, and its columns. A table that has
// left that schema is resolved again.
func (t *Table) find(ctx context.Context, ex Execer, d Dialect, name string) (home string, columns []Column, err error) {
	if t.db == nil {
		columns, err = d.Found(ctx, ex, t.Schema, name)
		return t.Schema, columns, err
	}
	for range 2 {
		if home, err = t.db.SchemaOf(ctx, ex, t.Schema, name); err != nil {
			return "", nil, err
		}
		columns, err = d.Found(ctx, ex, home, name)
		if err != nil || len(columns) > 0 || t.Schema != "" || !t.db.homes.CompareAndDelete(name, home) {
			break
		}
	}
	return home, columns, err
}

// Stale reports whether a statement that was built from the layout may have failed with err
// because the table has changed since. If err is an answer of the database, Stale reads the columns
// again on ex and compares them. The caller should then reload the layout before it retries.
func (l *Layout) Stale(ctx context.Context, ex Execer, err error) bool {
	if err == nil || l.db == nil || !l.db.Answered(err) || errors.Is(err, errKeptOut) {
		return false
	}
	home, columns, err := l.find(l.db.bound(ctx), ex, l.d, l.Name)
	return err == nil && (home != l.Place() || !reflect.DeepEqual(byName(columns), l.found))
}

func byName(columns []Column) map[string]Column {
	all := make(map[string]Column, len(columns))
	for _, c := range columns {
		all[c.Name] = c
	}
	return all
}
