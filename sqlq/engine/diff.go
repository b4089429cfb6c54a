package engine

import (
	"context"
	"errors"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// This file is what a table that is there lacks of the one that is recommended for its roles.

// Rewrites is the SQL comment that precedes a statement which rewrites the whole table.
const Rewrites = "-- writes the whole table anew, which nobody can change meanwhile\n"

// Diff returns the SQL that brings the table up to date: missing columns, missing indexes and wider
// types. It returns "" if the table is up to date, and the SQL that creates it if it is missing.
// Diff changes nothing.
func (q *Queue) Diff(ctx context.Context) (string, error) {
	var all []string
	err := q.call(ctx, "comparing the table", func() (err error) {
		all, err = q.db.Lacks(ctx, q.table.Table, q.name)
		return err
	})
	return sqlq.SQL(all), err
}

// Lacks returns the statements of [Queue.Diff] for any table. source names the caller in errors.
func (db *Database) Lacks(ctx context.Context, table sqlq.Table, source string) ([]string, error) {
	d, t := db.Dialect, &Table{Table: table}
	columns, err := d.Found(ctx, db.DB, t.Schema, t.Name)
	if err != nil {
		return nil, err
	}
	if len(columns) == 0 {
		return db.CreateStatements(ctx, db.DB, t)
	}
	var all []string
	there := *t // as far as it has columns
	for r := range roleCount {
		name := t.Columns()[r]
		if name == "" || r == RoleID || r == RolePayload || slices.ContainsFunc(columns, func(c Column) bool { return c.Name == name }) {
			continue // a table without an ID or a Payload is another one
		}
		all = append(all, d.AddColumn(t, r)...)
		there.drop(r)
	}
	l, err := load(ctx, db.DB, d, there, source)
	if err != nil {
		return nil, err
	}
	for r := range roleCount {
		if c, ok := l.found[t.Columns()[r]]; ok {
			all = append(all, d.Widen(t, r, c)...)
		}
	}
	indexes, err := db.unindexed(ctx, t, l, source)
	return append(all, indexes...), err
}

// Made reports whether a table and its indexes exist, so that CreateTable can skip its statements.
// Even a CREATE INDEX IF NOT EXISTS that does nothing needs the owner's privileges on PostgreSQL,
// and takes a lock that blocks writers.
func (db *Database) Made(ctx context.Context, t *Table) (made bool, err error) {
	err = db.repeat(ctx, func() (err error) {
		made, err = db.made(ctx, *t)
		return err
	})
	return made, err
}

func (db *Database) made(ctx context.Context, t Table) (bool, error) {
	d := db.Dialect
	columns, err := d.Found(ctx, db.DB, t.Schema, t.Name)
	if err != nil || len(columns) == 0 {
		return false, err
	}
	for _, came := range later { // no index on a column that is not there
		if !slices.ContainsFunc(columns, func(c Column) bool { return c.Name == t.Columns()[came.role] }) {
			t.drop(came.role)
		}
	}
	if len(d.Create(&t)) == 1 { // which makes the indexes as well
		return true, nil
	}
	for _, usual := range t.allIndexes() {
		i, err := db.named(ctx, db.DB, &t, usual)
		if err != nil {
			return false, err
		}
		if there, taken, err := d.Indexed(ctx, db.DB, t.assumed(d), i); err != nil || !there && !taken {
			return false, err
		}
	}
	return true, nil
}

// unindexed returns the statements that make the indexes which a table lacks, of which l has the columns that are there.
func (db *Database) unindexed(ctx context.Context, t *Table, l *Layout, source string) (all []string, err error) {
	d, whole := db.Dialect, t.assumed(db.Dialect)
	for name, c := range l.found {
		whole.found[name] = c
	}
	for _, usual := range t.allIndexes() {
		i, err := db.named(ctx, db.DB, t, usual)
		if err != nil {
			return nil, err
		}
		kept, taken, err := d.Indexed(ctx, db.DB, whole, i)
		if err == nil && !kept && l.Columns() == t.Columns() {
			kept, err = db.served(ctx, l, &usual, source)
		}
		switch {
		case err != nil:
			return nil, err
		case kept:
			continue
		case taken: // by one of other columns, or one that was never finished
			all = append(all, d.DropIndex(t, i))
		}
		if add, _ := d.AddIndex(whole, i); add != "" {
			all = append(all, add)
		}
	}
	return all, nil
}

// missingIndex says that claims have none that serves them.
type missingIndex struct {
	error
	suffix string
}

// served reports whether an index of the user's own does what a recommended one is for.
func (db *Database) served(ctx context.Context, l *Layout, i *Index, source string) (bool, error) {
	switch {
	case i.Unique:
		return db.Dialect.KeepsApart(ctx, db.DB, l)
	case l.ID == "" || i.Suffix == "processed": // that of Purge
		return false, nil
	}
	index, err := db.Dialect.Index(ctx, db.DB, l)
	if err != nil {
		return false, err
	}
	with := *l
	with.Index = index
	weak, err := db.Dialect.Check(ctx, db.DB, &with, source)
	if errors.As(err, new(*settle.ConfigError)) { // which the start tells
		return false, nil
	}
	return !slices.ContainsFunc(weak, func(w error) bool {
		var missing *missingIndex
		return errors.As(w, &missing) && missing.suffix == i.Suffix
	}), err
}
