package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/connlimit"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// minVersion is the oldest server_version_num that supports all SQL in this package.
const minVersion = 130000

// Explain implements schema.Dialect.
func (dialect) Explain(source string, err error) error {
	configError := func(setting, reason, fix string) error {
		return &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix, Err: err}
	}
	var config *settle.ConfigError
	var other *notTableError
	switch {
	case errors.As(err, &config):
		if config.Source == "" {
			config.Source = source
		}
		return config
	case errors.As(err, &other):
		return &settle.ConfigError{Source: source, Setting: "Name", Reason: other.Error() + ", whose rows cannot be locked and deleted", Fix: "use the underlying table, or another name (app.Config.TablePrefix, -table-prefix)"}
	}
	var e *pgconn.PgError
	switch c := sqlState(err); {
	case c == codeWrongState && errors.As(err, &e) && isFatal(e):
		return &settle.ConfigError{
			Source: source, Setting: hook.SettingDatabase, Reason: "it does not accept connections", Err: err, Transient: true,
			Fix: "ALTER DATABASE ... ALLOW_CONNECTIONS true, or correct the name",
		}
	case c == codeNoPrivilege:
		return configError(hook.SettingDatabase, "permission denied", "grant SELECT, INSERT, UPDATE and DELETE on the table and USAGE on its schema; to create tables or indexes, call Migrate or CreateTable as the owner of the schema and its tables")
	case c == codeReadOnly:
		return fmt.Errorf("%s: the database is read-only; connect to the primary (in PgCat, default_role = \"primary\"), or turn off default_transaction_read_only: %w", source, err)
	case c == "3D000":
		return configError(hook.SettingDatabase, "there is no such database", "correct the name")
	case c == "3F000":
		return fmt.Errorf("%s: the schema does not exist; run CREATE SCHEMA, correct Table.Schema or search_path, or use app.Config.TablePrefix instead of a schema: %w", source, err)
	case strings.HasPrefix(c, "28"):
		return configError(hook.SettingDatabase, "authentication failed", "correct the user and password, or pg_hba.conf")
	case c == codeAlreadyPrepared, c == codeNotPrepared:
		return &settle.ConfigError{
			Source: source, Setting: "dsn", Reason: "a connection pooler shares server connections between clients, which breaks prepared statements", Err: err, Transient: true,
			Fix: "set max_prepared_statements in pgbouncer.ini (PgBouncer 1.21 or newer), or add default_query_exec_mode=exec to the DSN",
		}
	case c == codeTooManyConns:
		return &settle.ConfigError{
			Source: source, Setting: hook.SettingDatabase, Reason: "the connection limit of the server, database or user is reached, or that of a pooler", Err: err, Transient: true,
			Fix: "raise max_connections or the CONNECTION LIMIT or the pooler's pool size, or lower the pools' MaxConns, keeping two more than the workers that hold a connection",
		}
	default:
		return fmt.Errorf("%s: %w", source, err)
	}
}

// Taken implements schema.Dialect.
func (dialect) Taken(err error) bool { return sqlState(err) == "55P03" }

// Waited implements schema.Server. The session may have a statement_timeout.
func (dialect) Waited(err error) bool { return hasCode(err, codeQueryCanceled) }

// checker runs the start-up checks on one connection and collects their warnings. It lives for one
// call of Check or CheckPool.
type checker struct {
	c              *pgx.Conn
	pipeline       *driver.Pipeline // on c
	queries        sharedQueries    // on pipeline
	l              *schema.Layout
	source         string
	demand         connlimit.Pools
	warnings       []error
	missingIndexes []schema.Index
	checks         [][]schema.Check // see readConstraints
}

func (p *pool) newChecker(c *pgx.Conn, l *schema.Layout, source string) *checker {
	pipeline := &driver.Pipeline{Execer: connExecer{c}}
	return &checker{c: c, pipeline: pipeline, queries: sharedQueries{pipeline}, l: l, source: source, demand: p.demand}
}

func (k *checker) warn(format string, args ...any) {
	k.warnings = append(k.warnings, fmt.Errorf("%s: "+format, append([]any{k.source}, args...)...))
}

func (k *checker) configError(setting, reason, fix string) error {
	return &settle.ConfigError{Source: k.source, Setting: setting, Reason: reason, Fix: fix}
}

// deadTable returns the quoted name of the dead-letter table as a query argument, or nil.
func (k *checker) deadTable() any {
	if dead, _ := k.l.Dead(); dead != "" {
		return dead
	}
	return nil
}

// Check implements schema.Dialect. It checks the server's settings, anything in the table that can
// block claims or settlements, and the indexes. It only reads the catalog and evaluates casts and
// constraints on sample values, so it fires no trigger and advances no sequence.
func (d dialect) Check(ctx context.Context, db driver.DB, l *schema.Layout, source string) ([]error, error) {
	p, ok := db.(*pool)
	if !ok {
		return nil, nil
	}
	c, err := p.p.Acquire(ctx)
	if err != nil {
		return nil, d.Explain(source, err)
	}
	defer c.Release()
	k := p.newChecker(c.Conn(), l, source)
	err = k.pipeline.Run(ctx, k.settings, k.encoding, k.connectionLimit, k.timeouts, k.timeZone, k.persistence, k.privileges, k.policies,
		k.rules, k.triggers, k.foreignKeys, k.uniqueIndexes, k.groups, k.indexes, k.readConstraints)
	for _, step := range []func(context.Context) error{k.replicaIdentity, k.constraints} {
		if err == nil {
			err = step(ctx)
		}
	}
	if err != nil {
		return nil, d.Explain(source, err)
	}
	for _, i := range k.missingIndexes {
		add, _ := d.AddIndex(l, &i)
		k.warnings = append(k.warnings, i.Missing(source, add))
	}
	if _, advisory := l.Form.(sqlq.AdvisoryLock); advisory {
		if err := p.checkSessionLocks(ctx, c.Conn(), source); err != nil {
			return nil, err
		}
	}
	return k.warnings, nil
}

// CheckPool runs the checks that need no table, for [engine.Database.CheckPool].
func (dialect) CheckPool(ctx context.Context, db driver.DB, source string) ([]error, error) {
	p, ok := db.(*pool)
	if !ok {
		return nil, nil
	}
	c, err := p.p.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer c.Release()
	k := p.newChecker(c.Conn(), new(schema.Layout), source)
	err = k.pipeline.Run(ctx, k.settings, k.encoding, k.connectionLimit)
	return k.warnings, err
}

// indexes records the indexes that claims need and the table lacks.
func (k *checker) indexes(ctx context.Context) (err error) {
	k.missingIndexes, err = k.findMissingIndexes(ctx)
	return err
}

// checkSessionLocks returns a ConfigError if a pooler shares server connections between clients, as
// PgBouncer does in transaction mode. Session-level advisory locks do not work there.
func (p *pool) checkSessionLocks(ctx context.Context, c *pgx.Conn, source string) error {
	own, err := isDirect(ctx, c)
	if err != nil {
		return dialect{}.Explain(source, err)
	}
	if own {
		return nil
	}
	const backend = "SELECT pg_backend_pid()"
	var mine, others, now uint32
	if err := c.QueryRow(ctx, backend).Scan(&mine); err != nil {
		return dialect{}.Explain(source, err)
	}
	other, err := p.p.Acquire(ctx)
	if err != nil {
		return dialect{}.Explain(source, err)
	}
	defer other.Release()
	tx, err := other.Begin(ctx)
	if err != nil {
		return dialect{}.Explain(source, err)
	}
	defer func() { _ = tx.Rollback(context.WithoutCancel(ctx)) }()
	err = tx.QueryRow(ctx, backend).Scan(&others)
	if err == nil {
		err = c.QueryRow(ctx, backend).Scan(&now)
	}
	switch {
	case err != nil:
		return dialect{}.Explain(source, err)
	case others == mine || now != mine:
		return &settle.ConfigError{
			Source: source, Setting: "AdvisoryLock",
			Reason: "a connection pooler in transaction mode passes session locks on to other clients",
			Fix:    "connect to the server directly, set pool_mode = session, or use Lease or RowLock",
		}
	}
	return nil
}
