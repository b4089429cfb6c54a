// Package steprows defines the table NAME_steps, and has its SQL. The table holds the finished steps of the
// long workflows in the job table NAME. Package steplog defines what a row means.
package steprows

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/table"
)

const (
	version = 25 // of the migration that creates the table
	// MaxJobID is the most bytes of a job's id. It is stored as [schema.IDText], so it may have any type.
	MaxJobID = 255
)

// ErrMissing reports that the catalog does not list the table.
var ErrMissing = errors.New("it does not exist, or is hidden from this account")

// Table is the table of steps of one job table. It caches nothing, and is safe for concurrent use.
type Table struct{ side table.Table }

// Of returns the table of steps for the job table with the given schema and name. It does no I/O.
func Of(db *database.Database, home, jobs string) *Table {
	return &Table{table.Table{
		DB: db, Schema: home, Name: jobs + "_steps", Beside: jobs, Source: db.Dialect.Name(), Kind: "step",
		Columns: []string{"job_id", "rows_id", "step_key", "step_position", "entry"}, Large: "entry",
	}}
}

// Migrations returns the step that creates the table.
func (t *Table) Migrations() sqlq.Migrations {
	id, key, bytes, options := "text", "text", "blob", ""
	switch t.side.DB.Dialect.Name() {
	case "postgres":
		id, key, bytes = `text COLLATE "C"`, `text COLLATE "C"`, "bytea"
	case "mysql":
		id, key, bytes, options = fmt.Sprintf("VARBINARY(%d)", MaxJobID), "VARBINARY(32)", "LONGBLOB", " ENGINE = InnoDB"
	}
	all := t.side.Migrations(fmt.Sprintf(`CREATE TABLE IF NOT EXISTS %s (
    job_id %s NOT NULL,
    rows_id %s NOT NULL,
    step_key %[3]s NOT NULL,
    step_position bigint NOT NULL,
    entry %s NOT NULL,
    PRIMARY KEY (job_id, rows_id, step_key)
)%s`, t.side.Ref(), id, key, bytes, options))
	all[0].Version = version
	return all
}

// A Privilege is one that [Table.Check] can require.
type Privilege string

// The privileges that the table's statements need.
const (
	Select Privilege = "SELECT"
	Insert Privilege = "INSERT"
	Delete Privilege = "DELETE"
)

// Check returns unusable, which names the remedy, if the table is missing or ex lacks one of the privileges.
// It returns err if it cannot find out. ex may be a transaction, which stays usable unless err is set.
func (t *Table) Check(ctx context.Context, ex driver.Execer, privileges ...Privilege) (unusable, err error) {
	db := t.side.DB
	ctx = database.StatementContext(ctx, db)
	found, err := db.Dialect.Found(ctx, ex, t.side.Schema, t.side.Name)
	config, isConfig := errors.AsType[*settle.ConfigError](err)
	switch isTooLong := isConfig && config.Setting == "Name"; {
	case isTooLong, err == nil && len(found) == 0:
		return t.unusable(ErrMissing), nil
	case err != nil:
		return nil, err
	}
	if foreign := t.side.CheckColumns(found); foreign != nil {
		return t.unusable(fmt.Errorf("a different table has that name: %w", ErrMissing)), nil
	}
	for _, p := range privileges {
		if granted, err := t.allows(ctx, ex, p); err != nil {
			return nil, err
		} else if !granted {
			return t.unusable(fmt.Errorf("this account lacks the %s privilege", p)), nil
		}
	}
	return nil, nil
}

func (t *Table) unusable(why error) error {
	return fmt.Errorf("table %q cannot be used: %w; call App.Migrate, apply App.Migrations or run settle migrate, and grant SELECT, INSERT and DELETE on that table", t.side.Name, why)
}

// allows reports whether ex has a privilege. On PostgreSQL it asks the catalog, because a failed statement would
// abort a transaction.
func (t *Table) allows(ctx context.Context, ex driver.Execer, p Privilege) (granted bool, err error) {
	db, ref := t.side.DB, t.side.Ref()
	switch db.Dialect.Name() {
	case "sqlite":
		return true, nil
	case "postgres":
		_, err = driver.QueryOne(ctx, ex, "SELECT has_table_privilege($1::text, $2::text)", []any{ref, string(p)}, &granted)
		return granted, err
	}
	_, err = ex.Exec(ctx, map[Privilege]string{
		Select: "SELECT entry FROM " + ref + " WHERE 1 = 0",
		Insert: "INSERT INTO " + ref + " (job_id, rows_id, step_key, step_position, entry) SELECT '', '', '', 0, '' FROM DUAL WHERE 1 = 0",
		Delete: "DELETE FROM " + ref + " WHERE 1 = 0",
	}[p])
	if database.Classify(db, err).Misconfigured() {
		return false, nil
	}
	return err == nil, err
}

// HasRowSecurity reports whether policies decide which of the table's rows ex sees.
func (t *Table) HasRowSecurity(ctx context.Context, ex driver.Execer) (bool, error) {
	reason, _, err := t.side.DB.Dialect.Hides(ctx, ex, t.side.Schema, t.side.Name)
	return reason != "", err
}

// among returns the condition that a text column is in the list :among.
func (t *Table) among(column string) string {
	named := schema.Table{Table: sqlq.Table{ID: column}}
	return named.Assumed(t.side.DB.Dialect, schema.Column{Name: column, Kind: schema.KindText, Type: "text"}).Among("")
}

// list returns the value of :among.
func (t *Table) list(texts []string) any {
	values := make([]any, len(texts))
	for i, text := range texts {
		values[i] = text
	}
	return t.side.DB.Dialect.List(values)
}
