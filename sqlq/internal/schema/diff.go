package schema

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file compares an existing table with the standard table for its roles.

// Rewrites is the SQL comment that precedes a statement which rewrites the whole table.
const Rewrites = "-- writes the whole table anew, which nobody can change meanwhile\n"

// Inspector compares tables with the recommended schema.
type Inspector struct {
	Dialect Dialect
	DB      driver.DB
}

// Lacks returns the statements that add what a table lacks.
func (db Inspector) Lacks(ctx context.Context, table sqlq.Table, source string) ([]string, error) {
	d := db.Dialect
	t := &Table{Table: table}
	columns, err := d.Found(ctx, db.DB, t.Schema, t.Name)
	if err != nil {
		return nil, err
	}
	if len(columns) == 0 {
		return db.CreateStatements(ctx, db.DB, t)
	}
	var all []string
	there := *t // the table, restricted to the columns that exist
	for _, r := range Roles() {
		name := t.ColumnName(r)
		if name == "" || r == RoleID || r == RolePayload || slices.ContainsFunc(columns, func(c Column) bool { return c.Name == name }) {
			continue // a table without ID or Payload is not a queue table
		}
		all = append(all, d.AddColumn(t, r)...)
		there.SetColumnName(r, "")
	}
	l, err := LoadLayout(ctx, db.DB, d, there, source)
	if err != nil {
		return nil, err
	}
	for _, r := range Roles() {
		if c, ok := l.found[t.ColumnName(r)]; ok {
			all = append(all, d.Widen(t, r, c)...)
		}
	}
	indexes, err := db.unindexed(ctx, t, l, source)
	return append(all, indexes...), err
}

func (db Inspector) Made(ctx context.Context, t Table) (bool, error) {
	d := db.Dialect
	columns, err := d.Found(ctx, db.DB, t.Schema, t.Name)
	if err != nil || len(columns) == 0 {
		return false, err
	}
	for _, came := range AddedRoles { // skip indexes on missing columns
		if !slices.ContainsFunc(columns, func(c Column) bool { return c.Name == t.ColumnName(came.Role) }) {
			t.SetColumnName(came.Role, "")
		}
	}
	if len(d.Create(&t)) == 1 { // that statement also creates the indexes
		return true, nil
	}
	for _, usual := range t.AllIndexes() {
		i, err := db.FreeName(ctx, db.DB, &t, usual)
		if err != nil {
			return false, err
		}
		if there, taken, err := d.Indexed(ctx, db.DB, t.Assumed(d), i); err != nil || !there && !taken {
			return false, err
		}
	}
	return true, nil
}

// unindexed returns the statements that create a table's missing indexes. l describes the existing
// columns.
func (db Inspector) unindexed(ctx context.Context, t *Table, l *Layout, source string) (all []string, err error) {
	d := db.Dialect
	whole := t.Assumed(db.Dialect)
	for name, c := range l.found {
		whole.found[name] = c
	}
	for _, usual := range t.AllIndexes() {
		i, err := db.FreeName(ctx, db.DB, t, usual)
		if err != nil {
			return nil, err
		}
		kept, taken, err := d.Indexed(ctx, db.DB, whole, i)
		if err == nil && !kept && l.columns() == t.columns() {
			kept, err = db.served(ctx, l, &usual, source)
		}
		if other := t.Reshaped(usual); err == nil && !kept && taken && other != nil { // running consumers may need the existing index
			if i, err = db.FreeName(ctx, db.DB, t, *other); err != nil {
				return nil, err
			}
			_, taken, err = d.Indexed(ctx, db.DB, whole, i)
		}
		switch {
		case err != nil:
			return nil, err
		case kept:
			continue
		case taken: // by an index on other columns, or by an invalid index
			all = append(all, d.DropIndex(t, i))
		}
		if add, _ := d.AddIndex(whole, i); add != "" {
			all = append(all, add)
		}
	}
	return all, nil
}

// served reports whether a custom index can replace a standard one.
func (db Inspector) served(ctx context.Context, l *Layout, i *Index, source string) (bool, error) {
	switch {
	case i.Unique:
		return db.Dialect.KeepsApart(ctx, db.DB, l)
	case l.ID == "" || i.Suffix == "processed" || i.Suffix == "batch": // no claim uses it
		return false, nil
	}
	index, err := db.Dialect.Index(ctx, db.DB, l)
	if err != nil {
		return false, err
	}
	with := *l
	with.Index = index
	weak, err := db.Dialect.Check(ctx, db.DB, &with, source)
	if errors.As(err, new(*settle.ConfigError)) { // reported when the consumer starts
		return false, nil
	}
	return !slices.ContainsFunc(weak, func(w error) bool {
		var missing *missingIndex
		return errors.As(w, &missing) && missing.suffix == i.Suffix
	}), err
}

// FreeName returns i with a suffix that gives it a name which no other table uses.
func (db Inspector) FreeName(ctx context.Context, ex driver.Execer, t *Table, i Index) (*Index, error) {
	d, ok := db.Dialect.(IndexNamer)
	for suffix, n := i.Suffix, 2; ok; n++ {
		if taken, err := d.IndexNameTaken(ctx, ex, t, &i); err != nil || !taken {
			return &i, err
		}
		i.Suffix = fmt.Sprintf("%s_%d", suffix, n)
	}
	return &i, nil
}

// CreateStatements returns the statements that create a table, with index names that are free.
func (db Inspector) CreateStatements(ctx context.Context, ex driver.Execer, t *Table) ([]string, error) {
	all := db.Dialect.Create(t)
	d, ok := db.Dialect.(IndexNamer)
	if !ok {
		return all, nil
	}
	all = all[:1]
	for _, usual := range t.AllIndexes() {
		i, err := db.FreeName(ctx, ex, t, usual)
		if err != nil {
			return nil, err
		}
		all = append(all, d.CreateIndex(t, i))
	}
	return all, nil
}

// missingIndex reports that no index serves claims.
type missingIndex struct {
	error
	suffix string
}
