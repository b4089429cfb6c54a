package engine

import (
	"context"
	"fmt"
)

// This file finds free names for indexes. A renamed table keeps its indexes, and with them the
// names that a new table would use. CREATE INDEX IF NOT EXISTS would then do nothing.

// indexNamer is a dialect whose index names are unique in a schema, not in a table.
type indexNamer interface {
	// IndexNameTaken reports whether something other than an index of t has the name of i.
	IndexNameTaken(ctx context.Context, ex Execer, t *Table, i *Index) (bool, error)
	// CreateIndex returns the statement of Dialect.Create that creates i.
	CreateIndex(t *Table, i *Index) string
}

// named returns i with a suffix that gives it a name which no other table uses.
func (db *Database) named(ctx context.Context, ex Execer, t *Table, i Index) (*Index, error) {
	d, ok := db.Dialect.(indexNamer)
	for suffix, n := i.Suffix, 2; ok; n++ {
		if taken, err := d.IndexNameTaken(ctx, ex, t, &i); err != nil || !taken {
			return &i, err
		}
		i.Suffix = fmt.Sprintf("%s_%d", suffix, n)
	}
	return &i, nil
}

// CreateStatements returns the statements of [Dialect.Create] for a table. An index whose usual
// name belongs to another table gets a numbered name.
func (db *Database) CreateStatements(ctx context.Context, ex Execer, t *Table) ([]string, error) {
	all := db.Dialect.Create(t)
	d, ok := db.Dialect.(indexNamer)
	if !ok {
		return all, nil
	}
	all = all[:1]
	for _, usual := range t.allIndexes() {
		i, err := db.named(ctx, ex, t, usual)
		if err != nil {
			return nil, err
		}
		all = append(all, d.CreateIndex(t, i))
	}
	return all, nil
}
