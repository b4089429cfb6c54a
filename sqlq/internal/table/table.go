// Package table runs SQL on a side table: a table that outbox, inbox, schedule or control keeps in
// the application's database. It has the parts that these packages share; each writes its own SQL.
package table

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/migrate"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// Table is one side table. It holds no connection and caches nothing, so it is safe for concurrent
// use while its fields do not change.
type Table struct {
	DB           *database.Database
	Schema, Name string
	Source       string      // names the table's owner in errors
	Params       schema.Args // parameters that every statement may use, in addition to :now

	Kind       string   // the table's purpose, as in "not a control table"
	Columns    []string // the columns that identify the table; Check, Create and Migrations require them
	Large      string   // if set, Migrations prepares this column for large values
	Beside     string   // if set, Migrate creates the table in the schema of the table with this name
	ErrMissing error    // if set, the error for a missing table wraps it
}

// Reject returns the error for an invalid setting.
func (t *Table) Reject(setting, reason, fix string) *settle.ConfigError {
	return schema.ConfigError(t.Source, setting, reason, fix)
}

// Explain adds the source, the operation and the dialect's advice to a database error. It returns
// nil and configuration errors unchanged.
func (t *Table) Explain(doing string, err error) error {
	if err == nil || errors.As(err, new(*settle.ConfigError)) {
		return err
	}
	return t.DB.Dialect.Explain(t.Source, fmt.Errorf("%s: %w", doing, err))
}

// Ref returns the table's quoted name.
func (t *Table) Ref() string { return schema.QuotedName(t.DB.Dialect, t.Schema, t.Name) }

// Locate returns the schema that the table is bound to; see [database.Database.SchemaOf].
func (t *Table) Locate(ctx context.Context) (string, error) {
	return t.DB.SchemaOf(ctx, t.DB.DB, t.Schema, t.Name)
}

// PoolWarnings runs the start-up checks of the pool, and returns every finding as a warning. A side
// table works under most settings that a queue rejects, and its own statements fail under the others.
// Report the warnings only once those have succeeded, because an outage also fails the checks.
func (t *Table) PoolWarnings(ctx context.Context) []error {
	warnings, err := t.DB.CheckPool(ctx, t.Source)
	if err != nil {
		return []error{err}
	}
	return warnings
}

// Check returns invalid if the table is missing or lacks one of Columns, and err if the catalog
// cannot be read.
func (t *Table) Check(ctx context.Context) (invalid, err error) {
	found, err := t.DB.Dialect.Found(ctx, t.DB.DB, t.Schema, t.Name)
	if err != nil {
		return nil, err
	}
	return t.CheckColumns(found), nil
}

// CheckColumns is like Check, for columns that the caller has read.
func (t *Table) CheckColumns(found []schema.Column) error {
	if len(found) == 0 {
		err := t.Reject("Table", "table does not exist", "call Migrate, create it with CreateTable or the SQL from Schema, or correct the name; "+schema.IfPrefixedFix)
		if t.ErrMissing != nil {
			err.Reason = "cannot be read"
			err.Err = t.ErrMissing
		}
		return err
	}
	for _, name := range t.Columns {
		if !slices.ContainsFunc(found, func(c schema.Column) bool { return strings.EqualFold(c.Name, name) }) {
			return t.Reject("Table", fmt.Sprintf("not a %s table: no column %q in %q", t.Kind, name, t.Name), schema.OtherNameFix)
		}
	}
	return nil
}

// Create runs the statements from ddl if the table is missing. It only checks an existing table,
// which needs no CREATE privilege.
func (t *Table) Create(ctx context.Context, ddl func(driver.Execer) ([]string, error)) error {
	return t.Explain("creating the table", database.CommitLimited(ctx, t.DB, func(ex driver.Execer) error {
		found, err := t.DB.Dialect.Found(ctx, ex, t.Schema, t.Name)
		if err != nil {
			return err
		}
		if len(found) > 0 {
			return t.CheckColumns(found)
		}
		statements, err := ddl(ex)
		if err != nil {
			return err
		}
		return ExecAll(ctx, ex, statements)
	}))
}

// ExecAll runs statements that have no parameters, and stops at the first error.
func ExecAll(ctx context.Context, ex driver.Execer, statements []string) error {
	for _, text := range statements {
		if _, err := ex.Exec(ctx, text); err != nil {
			return err
		}
	}
	return nil
}

// Migrations returns the only migration of a table that one statement creates.
func (t *Table) Migrations(create string) sqlq.Migrations {
	named := schema.Table{Table: sqlq.Table{Schema: t.Schema, Name: t.Name}}
	statements := append([]string{create}, migrate.Compression(t.DB.Dialect, &named, t.Large)...)
	script := migrate.Creation(t.DB.Dialect, &named, t.Columns, statements)
	all := sqlq.Migrations{{Version: 1, Name: t.Name, Up: script.Up, Down: script.Down}}
	schemastep.SetTarget(all, &migrate.Target{
		Dialect: t.DB.Dialect.Name(),
		Table:   named,
		Columns: t.Columns,
		Create:  create,
		Large:   t.Large,
		Beside:  t.Beside,
	})
	return all
}

// Clock returns an SQL expression for the database's time in Unix microseconds.
func (t *Table) Clock() string {
	d := t.DB.Dialect
	return d.Out(schema.RoleCreatedAt, schema.Column{}, d.Now(schema.Column{}))
}

// Step binds the named parameters of a statement. It adds Params and :now to args, which must not
// be nil.
func (t *Table) Step(text string, args schema.Args) (driver.Step, error) {
	args["now"] = time.Now().UnixMicro() // SQLite uses the clock of the process
	maps.Copy(args, t.Params)
	bound, values, err := schema.Bind(t.DB.Dialect, text, args)
	return driver.Step{SQL: bound, Args: values}, err
}

// Exec runs a statement on ex and returns the number of affected rows.
func (t *Table) Exec(ctx context.Context, ex driver.Execer, text string, args schema.Args) (int64, error) {
	s, err := t.Step(text, args)
	if err != nil {
		return 0, err
	}
	return ex.Exec(ctx, s.SQL, s.Args...)
}

// Write is like Exec, but runs the statement in its own transaction.
func (t *Table) Write(ctx context.Context, text string, args schema.Args) (n int64, err error) {
	s, err := t.Step(text, args)
	if err != nil {
		return 0, err
	}
	s.Touched = func(touched int64) { n = touched }
	err = t.DB.Batch(ctx, t.DB.DB, func() []driver.Step { return []driver.Step{s} })
	return n, err
}

// Query runs a query on ex and calls scan for each row. It returns the first error.
func (t *Table) Query(ctx context.Context, ex driver.Execer, text string, args schema.Args, scan func(driver.Rows) error) error {
	s, err := t.Step(text, args)
	if err != nil {
		return err
	}
	rows, err := ex.Query(ctx, s.SQL, s.Args...)
	if err != nil {
		return err
	}
	for err == nil && rows.Next() {
		err = scan(rows)
	}
	return cmp.Or(err, rows.Err(), rows.Close())
}

// QueryRow scans the first row of a query into dest. It returns false if there is no row.
func (t *Table) QueryRow(ctx context.Context, ex driver.Execer, text string, args schema.Args, dest ...any) (bool, error) {
	s, err := t.Step(text, args)
	if err != nil {
		return false, err
	}
	return driver.QueryOne(ctx, ex, s.SQL, s.Args, dest...)
}

// maxInserted is the most rows of one statement of InsertMissing.
const maxInserted = 256

// InsertMissing inserts rows into the table ref, and skips those whose key is taken. The key consists of
// that many leading columns. Sort the rows by it, so that concurrent calls cannot deadlock.
func (t *Table) InsertMissing(ctx context.Context, ref string, columns []string, key int, rows [][]any) error {
	return t.insertMissing(ref, columns, key, rows, func(step driver.Step) error {
		return t.DB.Batch(ctx, t.DB.Durable, func() []driver.Step { return []driver.Step{step} })
	})
}

// InsertMissingIn is like InsertMissing in a transaction.
func (t *Table) InsertMissingIn(ctx context.Context, tx driver.Execer, ref string, columns []string, key int, rows [][]any) error {
	return t.insertMissing(ref, columns, key, rows, func(step driver.Step) error {
		_, err := tx.Exec(ctx, step.SQL, step.Args...)
		return err
	})
}

func (t *Table) insertMissing(ref string, columns []string, key int, rows [][]any, run func(driver.Step) error) error {
	for part := range slices.Chunk(rows, maxInserted) {
		args := schema.Args{}
		lists := make([]string, len(part))
		for i, row := range part {
			names := make([]string, len(row))
			for j, value := range row {
				name := fmt.Sprint("v", i, "_", j)
				args[name] = value
				names[j] = ":" + name
			}
			lists[i] = "(" + strings.Join(names, ", ") + ")"
		}
		insert := fmt.Sprintf("INSERT INTO %s (%s) VALUES %s", ref, strings.Join(columns, ", "), strings.Join(lists, ", "))
		step, err := t.Step(t.DB.Dialect.InsertNew(insert, columns[:key]...), args)
		if err != nil {
			return err
		}
		if err := run(step); err != nil {
			return err
		}
	}
	return nil
}
