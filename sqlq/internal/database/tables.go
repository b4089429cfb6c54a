package database

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file binds table names to their schemas, and inspects the tables.

// Layout reads a table's columns on ex, validates their roles, and binds the table to its schema;
// see [Database.SchemaOf]. The table's Form and claim settings may be empty. source names the
// caller in errors.
func (db *Database) Layout(ctx context.Context, ex driver.Execer, t sqlq.Table, source string) (*schema.Layout, error) {
	return schema.LoadLayout(ctx, ex, db.Dialect, schema.NewTable(t, "", db.catalog()), source)
}

// BindTable returns t as a table of this database.
func BindTable(db *Database, t sqlq.Table) schema.Table {
	return schema.NewTable(t, db.Home, db.catalog())
}

// PinTable is like [BindTable], but the table stays bound to its first schema even if sessions
// vary. Consumers need that, because their statements are built once.
func PinTable(db *Database, t sqlq.Table) schema.Table {
	return schema.NewTable(t, db.Home, dbCatalog{db, cmp.Or(db.catalog().bound, new(sync.Map))})
}

// dbCatalog implements the catalog of a table without adding methods to Database.
type dbCatalog struct {
	*Database
	bound *sync.Map // like Database.homes; nil if each call resolves the name
}

func (db *Database) catalog() dbCatalog {
	if db.SessionsVary && db.Lent {
		return dbCatalog{db, nil}
	}
	return dbCatalog{db, &db.homes}
}

func (c dbCatalog) Binds() bool { return c.bound != nil }

func (c dbCatalog) Unbind(table, schema string) bool {
	return c.Binds() && c.bound.CompareAndDelete(table, schema)
}

func (c dbCatalog) StatementContext(ctx context.Context) context.Context {
	return StatementContext(ctx, c.Database)
}

// bindTimeout bounds the wait for a pooled connection on behalf of a caller's transaction, which
// may hold the last one.
const bindTimeout = 2 * time.Second

// SchemaOf returns the schema that statements must name to reach a table: schema itself if it is
// set, otherwise the schema where the pool first found the table. The result does not depend on
// the search_path, USE or temporary tables of a later session. It is empty if the pool does not
// find the table. ex is the pool or the transaction that the caller works in.
//
// In an application's pool whose sessions vary, each call looks for the table on ex.
func (db *Database) SchemaOf(ctx context.Context, ex driver.Execer, schema, table string) (string, error) {
	return db.catalog().SchemaOf(ctx, ex, schema, table)
}

func (c dbCatalog) SchemaOf(ctx context.Context, ex driver.Execer, schema, table string) (string, error) {
	if known := cmp.Or(schema, c.Home); known != "" {
		return known, nil
	}
	if !c.Binds() {
		home, err := c.Dialect.Home(ctx, ex, table)
		if err == nil && (home == "" || strings.HasPrefix(home, "pg_temp_")) {
			home, err = c.resolve(ctx, ex, table) // a transaction has left the pool's search path
		}
		if err != nil {
			return "", err
		}
		return c.orOnlyTenant(ctx, ex, table, home)
	}
	if known, ok := c.bound.Load(table); ok {
		return known.(string), nil
	}
	home, err := c.resolve(ctx, ex, table)
	if err == nil && c.SessionsVary {
		home, err = c.orOnlyTenant(ctx, ex, table, home)
	}
	if err != nil || home == "" {
		return "", err
	}
	known, _ := c.bound.LoadOrStore(table, home)
	return known.(string), nil
}

// orOnlyTenant returns home, the schema in which a session has found a table. If the session has found
// none and selects no tenant, it returns the schema in which the pool has found the table before, provided
// that no other schema has such a table. A database with one tenant then works with any context.
func (db *Database) orOnlyTenant(ctx context.Context, ex driver.Execer, table, home string) (string, error) {
	if home != "" {
		db.tenants.Store(table, home)
		return home, nil
	}
	known, _ := db.tenants.Load(table)
	only, _ := known.(string)
	d, ok := db.Dialect.(schema.DefaultPathChecker)
	if !ok || only == "" {
		return "", nil
	}
	if unset, err := d.HasDefaultPath(ctx, ex); err != nil || !unset {
		return "", err
	}
	if alone, err := d.IsOnlyTable(ctx, ex, only, table); err != nil || !alone {
		return "", err
	}
	WarnOnce(db, schema.QuotedName(db.Dialect, only, table), "the context selects no tenant; using the only known table",
		"hint", "set Table.Schema, or pass the tenant in the context; such calls fail once a second schema has the table")
	return only, nil
}

// resolve looks a table up as the pool's connections do.
func (db *Database) resolve(ctx context.Context, ex driver.Execer, table string) (string, error) {
	_, pool := ex.(driver.DB)
	_, ours := ex.(driver.Tx)
	if pool || ours || db.OneWriter {
		return db.Dialect.Home(ctx, ex, table)
	}
	wait, cancel := context.WithTimeout(ctx, bindTimeout)
	defer cancel()
	home, err := db.Dialect.Home(wait, db.DB, table)
	if err == nil || ctx.Err() != nil {
		return home, err
	}
	if d, ok := db.Dialect.(schema.PathChecker); ok {
		if err := d.CheckPath(ctx, ex, table); err != nil {
			return "", err
		}
	}
	return db.Dialect.Home(ctx, ex, table)
}

func (db *Database) inspector() schema.Inspector {
	return schema.Inspector{Dialect: db.Dialect, DB: db.DB}
}

// Lacks returns the statements of engine.Queue.Diff for any table. source names the caller in errors.
func (db *Database) Lacks(ctx context.Context, table sqlq.Table, source string) ([]string, error) {
	return db.inspector().Lacks(ctx, table, source)
}

// Made reports whether a table and its indexes exist, so that CreateTable can skip its statements.
// Even a CREATE INDEX IF NOT EXISTS that does nothing needs the owner's privileges on PostgreSQL,
// and takes a lock that blocks writers.
func (db *Database) Made(ctx context.Context, t *schema.Table) (made bool, err error) {
	err = RetryTx(ctx, db, func() (err error) {
		made, err = db.inspector().Made(ctx, *t)
		return err
	})
	return made, err
}

// CreateStatements returns the statements of [schema.Dialect.Create] for a table. An index whose usual
// name belongs to another table gets a numbered name.
func (db *Database) CreateStatements(ctx context.Context, ex driver.Execer, t *schema.Table) ([]string, error) {
	return db.inspector().CreateStatements(ctx, ex, t)
}
