package schema

import (
	"context"
	"errors"
	"reflect"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// catalog is the view that a table has of its database.
type catalog interface {
	// SchemaOf returns the schema that a table name is bound to, and binds it on first use.
	SchemaOf(ctx context.Context, ex driver.Execer, schema, table string) (string, error)
	// Binds reports whether SchemaOf gives every caller the same answer.
	Binds() bool
	// Unbind drops the binding if the name is still bound to schema, and reports whether it was.
	Unbind(table, schema string) bool
	// Answered reports whether err is the database's response to a statement.
	Answered(err error) bool
	// StatementContext returns the context that a statement runs under.
	StatementContext(ctx context.Context) context.Context
}

// NewTable returns a table whose name c binds to a schema. home is that schema, if already known.
func NewTable(t sqlq.Table, home string, c catalog) Table { return Table{Table: t, home: home, db: c} }

// Rebind points the table at another name in the same database.
func Rebind(ctx context.Context, t *Table, ex driver.Execer, name string) (err error) {
	t.Name = name
	t.home, err = t.db.SchemaOf(ctx, ex, t.Schema, name)
	return err
}

// find returns the schema that a table of this name is bound to, and its columns. A table that has
// left that schema is resolved again.
func (t *Table) find(ctx context.Context, ex driver.Execer, d Dialect, name string) (home string, columns []Column, err error) {
	if t.db == nil {
		columns, err = d.Found(ctx, ex, t.Schema, name)
		return t.Schema, columns, err
	}
	for range 2 {
		if home, err = t.db.SchemaOf(ctx, ex, t.Schema, name); err != nil {
			return "", nil, err
		}
		columns, err = d.Found(ctx, ex, home, name)
		if err != nil || len(columns) > 0 || t.Schema != "" || !t.db.Unbind(name, home) {
			break
		}
	}
	return home, columns, err
}

// Serves reports whether a cached layout describes the table that the caller's session finds. It
// queries ex only if the pool sets up each session from its caller's context, and then reports
// false after an error. The caller should load the layout again.
func (l *Layout) Serves(ctx context.Context, ex driver.Execer) bool {
	if l.db == nil || l.db.Binds() {
		return true
	}
	home, err := l.db.SchemaOf(ctx, ex, l.Schema, l.Name)
	return err == nil && home == l.Place()
}

// Stale reports whether a statement that was built from the layout may have failed with err
// because the table has changed since. If err is an answer of the database, Stale reads the columns
// again on ex and compares them. The caller should then reload the layout before it retries.
func (l *Layout) Stale(ctx context.Context, ex driver.Execer, err error) bool {
	if err == nil || l.db == nil || !l.db.Answered(err) || errors.Is(err, ErrInsertSuppressed) {
		return false
	}
	home, columns, err := l.find(l.db.StatementContext(ctx), ex, l.d, l.Name)
	return err == nil && (home != l.Place() || !reflect.DeepEqual(ByName(columns), l.found))
}

// ByName indexes columns by their names.
func ByName(columns []Column) map[string]Column {
	all := make(map[string]Column, len(columns))
	for _, c := range columns {
		all[c.Name] = c
	}
	return all
}
