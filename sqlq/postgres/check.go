package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// minVersion is the oldest server that has all that the SQL here asks for.
const minVersion = 130000

// Explain returns what is wrong with a database that answers with err, as a
// ConfigError if no second try can help.
func (dialect) Explain(source string, err error) error {
	refusal := func(setting, reason, fix string) error {
		return &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix, Err: err}
	}
	var config *settle.ConfigError
	var other *errNoTable
	switch {
	case errors.As(err, &config):
		if config.Source == "" {
			config.Source = source
		}
		return config
	case errors.As(err, &other):
		return &settle.ConfigError{Source: source, Setting: "Name", Reason: other.Error() + ", whose rows cannot be locked and deleted", Fix: "use the underlying table"}
	}
	var e *pgconn.PgError
	switch c := code(err); {
	case c == closed && errors.As(err, &e) && over(e):
		return &settle.ConfigError{
			Source: source, Setting: "database", Reason: "it does not accept connections", Err: err, MayPass: true,
			Fix: "ALTER DATABASE ... ALLOW_CONNECTIONS true, or correct the name",
		}
	case c == noRight:
		return refusal("database", "permission denied", "grant SELECT, INSERT, UPDATE and DELETE on the table and USAGE on its schema; to create tables or indexes, call CreateTable as the owner of the schema and its tables")
	case c == readOnly:
		return fmt.Errorf("%s: the database is read-only; connect to the primary, or turn off default_transaction_read_only: %w", source, err)
	case c == "3D000":
		return refusal("database", "there is no such database", "correct the name")
	case strings.HasPrefix(c, "28"):
		return refusal("database", "authentication failed", "correct the user and password, or pg_hba.conf")
	case c == alreadyPrepared, c == neverPrepared:
		return &settle.ConfigError{
			Source: source, Setting: "dsn", Reason: "a connection pooler shares server connections between clients, which breaks prepared statements", Err: err, MayPass: true,
			Fix: "set max_prepared_statements in pgbouncer.ini (PgBouncer 1.21 or newer), or add default_query_exec_mode=exec to the DSN",
		}
	case c == tooMany:
		return &settle.ConfigError{
			Source: source, Setting: "database", Reason: "the connection limit of the server, database or user is reached", Err: err, MayPass: true,
			Fix: "raise max_connections or the CONNECTION LIMIT, or lower the pools' MaxConns",
		}
	default:
		return fmt.Errorf("%s: %w", source, err)
	}
}

// Taken implements engine.Dialect.
func (dialect) Taken(err error) bool { return code(err) == "55P03" }

// Waited implements engine.Server: the session may have a statement_timeout.
func (dialect) Waited(err error) bool { return says(err, cancelled) }

// look is what a check has seen so far.
type look struct {
	c      *pgx.Conn
	l      *engine.Layout
	source string
	weak   []error
	hidden bool           // row level security applies to the user
	slow   []engine.Index // that are missing
}

func (k *look) note(format string, args ...any) {
	k.weak = append(k.weak, fmt.Errorf("%s: "+format, append([]any{k.source}, args...)...))
}

func (k *look) refuse(setting, reason, fix string) error {
	return &settle.ConfigError{Source: k.source, Setting: setting, Reason: reason, Fix: fix}
}

// dead is the quoted name of the dead table, nil if there is none.
func (k *look) dead() any {
	if dead, _ := k.l.Dead(); dead != "" {
		return dead
	}
	return nil
}

// Check sees what the server and its settings keep of what is promised, what stands in the way
// of claims and settlements, and that an index serves the claims. It reads the catalogue, and has the server compute
// casts and constraints of values that it is given: nothing is written, so that no trigger runs and no sequence counts.
func (d dialect) Check(ctx context.Context, db engine.DB, l *engine.Layout, source string) ([]error, error) {
	p, ok := db.(*pool)
	if !ok {
		return nil, nil
	}
	c, err := p.p.Acquire(ctx)
	if err != nil {
		return nil, d.Explain(source, err)
	}
	defer c.Release()
	look := &look{c: c.Conn(), l: l, source: source}
	for _, step := range []func(context.Context) error{
		look.settings, look.timeouts, look.zone, look.kinds, look.privileges, look.policies, look.rules, look.triggers, look.references, look.identity,
		look.uniques, look.groups, look.indexes, look.constraints,
	} {
		if err := step(ctx); err != nil {
			return nil, d.Explain(source, err)
		}
	}
	for _, i := range look.slow {
		add, _ := d.AddIndex(l, &i)
		look.weak = append(look.weak, i.Missing(source, add))
	}
	if _, advisory := l.Form.(sqlq.AdvisoryLock); advisory {
		if err := p.refuseSharing(ctx, c.Conn(), source); err != nil {
			return nil, err
		}
	}
	return look.weak, nil
}

// CheckPool runs the checks that need no table, for [engine.Database.CheckPool].
func (dialect) CheckPool(ctx context.Context, db engine.DB, source string) ([]error, error) {
	p, ok := db.(*pool)
	if !ok {
		return nil, nil
	}
	k := &look{l: new(engine.Layout), source: source}
	err := p.p.AcquireFunc(ctx, func(c *pgxpool.Conn) error {
		k.c = c.Conn()
		return k.settings(ctx)
	})
	return k.weak, err
}

// indexes finds those that claims need and the table does not have.
func (k *look) indexes(ctx context.Context) (err error) {
	k.slow, err = dialect{}.slow(ctx, k.c, k.l, k.hidden)
	return err
}

// refuseSharing refuses locks of sessions if something between this process
// and the server hands one of its connections to several of ours, as PgBouncer does
// in transaction mode.
func (p *pool) refuseSharing(ctx context.Context, c *pgx.Conn, source string) error {
	own, err := direct(ctx, c)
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
