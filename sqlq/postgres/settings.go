package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file looks at what the server is and how our sessions on it are set, by whatever sets
// them: the server, the database, the user or the DSN.

// settings looks at what the server is, and at what has nothing to do with handlers.
func (k *look) settings(ctx context.Context) error {
	var version int
	var recovery, refuses, syncs bool
	var synchronous string
	err := k.c.QueryRow(ctx, `SELECT current_setting('server_version_num')::int, pg_is_in_recovery(), current_setting('default_transaction_read_only')::bool,
		current_setting('synchronous_commit'), current_setting('fsync')::bool`).Scan(&version, &recovery, &refuses, &synchronous, &syncs)
	if recovery || refuses {
		end(k.c) // the next try needs a new session
	}
	switch {
	case err != nil:
		return err
	case version < minVersion:
		return k.refuse("database", fmt.Sprintf("PostgreSQL %d is too old; version %d or newer is required", version/10000, minVersion/10000), "upgrade the server")
	case recovery: // it may be the primary soon
		return fmt.Errorf("%s: the server is a read-only standby; connect to the primary (target_session_attrs=read-write)", k.source)
	case refuses:
		return &settle.ConfigError{
			Source: k.source, Setting: "default_transaction_read_only", Reason: "sessions are read-only, so messages cannot be claimed or settled",
			Fix: "turn it off for this user and database", MayPass: true,
		}
	}
	if err := damages(ctx, native{k.c}); err != nil {
		return err
	}
	if !syncs {
		k.note("fsync is off, so a crash of the server's machine can corrupt the database; turn it on")
	}
	if synchronous == "off" {
		k.note("synchronous_commit is off, so a server crash can undo the latest acks and redeliver their messages; turn it on")
	}
	l := k.l
	if l.Has(engine.RolePriority) && l.Has(engine.RoleRetryAfter) && !l.Column(engine.RoleRetryAfter).NotNull {
		k.note("column %q is nullable in a table with priorities, so claims scan delayed rows; declare it NOT NULL", l.RetryAfter)
	}
	return nil
}

// damages refuses a session whose text the server would take for that of another encoding. One that keeps bytes as they are converts nothing.
func damages(ctx context.Context, db engine.Execer) error {
	rows, err := db.Query(ctx, "SELECT current_setting('client_encoding') WHERE current_setting('client_encoding') <> 'UTF8' AND current_setting('server_encoding') <> 'SQL_ASCII'")
	if err != nil {
		return err
	}
	client := ""
	if rows.Next() {
		err = rows.Scan(&client)
	}
	if err = errors.Join(err, rows.Err(), rows.Close()); err != nil || client == "" {
		return err
	}
	return &settle.ConfigError{
		Setting: "client_encoding", Reason: fmt.Sprintf("the session uses %s but the driver uses UTF8, which would corrupt text", client),
		Fix: "add client_encoding=UTF8 to the DSN of the pool",
	}
}

const (
	// A connection in work is asked for a sign of life once a second.
	minIdle = 3 * time.Second
	// A claim, or a settlement of many rows, may take some time on a busy server.
	minStatement = time.Second
)

// Cuts implements [engine.Dialect]. Not every version has both.
func (dialect) Cuts(ctx context.Context, db engine.Execer) (all []engine.Cut, err error) {
	rows, err := db.Query(ctx, `SELECT name, setting::bigint FROM pg_settings WHERE name IN ('idle_in_transaction_session_timeout', 'transaction_timeout') AND setting::bigint > 0`)
	if err != nil {
		return nil, err
	}
	for rows.Next() {
		var name string
		var ms int64
		if err := rows.Scan(&name, &ms); err != nil {
			return nil, errors.Join(err, rows.Close())
		}
		what := "a handler that runs longer loses its transaction"
		if name != "transaction_timeout" {
			what = "a handler that is idle for longer between two queries loses its transaction"
		}
		all = append(all, engine.Cut{Setting: name, After: time.Duration(ms) * time.Millisecond, What: what, Fix: "set it to 0 for this user"})
	}
	return all, errors.Join(rows.Err(), rows.Close())
}

// timeouts looks for those that end what a delivery needs while its handler runs.
func (k *look) timeouts(ctx context.Context) error {
	var idle, statement time.Duration
	err := k.c.QueryRow(ctx, `SELECT coalesce(max(setting::bigint) FILTER (WHERE name = 'idle_session_timeout'), 0) * 1000000,
		coalesce(max(setting::bigint) FILTER (WHERE name = 'statement_timeout'), 0) * 1000000 FROM pg_settings`).Scan(&idle, &statement)
	if err != nil {
		return err
	}
	if k.l.HoldsTx() {
		cuts, err := dialect{}.Cuts(ctx, native{k.c})
		if err != nil {
			return err
		}
		k.weak = append(k.weak, engine.Cuts(cuts, k.source, k.l.Use.Timeout)...)
	}
	if k.l.HoldsConn() && idle > 0 && idle < minIdle {
		k.note("idle_session_timeout is %v, but connections that hold locks are pinged only once a second; set it to %v or more for this user", idle, minIdle)
	}
	if statement > 0 && statement < minStatement {
		k.note("statement_timeout is %v, so claiming or settling a large batch can time out; set it to %v or more for this user", statement, minStatement)
	}
	return nil
}

// zone looks whether sessions are in another time zone than UTC at any time of the year, if a
// column has no zone of its own.
func (k *look) zone(ctx context.Context) error {
	for _, r := range []engine.Role{engine.RoleRetryAfter, engine.RoleLockedUntil, engine.RoleProcessedAt, engine.RoleExpiresAt} {
		if !k.l.Has(r) || zoned(k.l.Column(r)) {
			continue
		}
		var name string
		var seconds int64
		err := k.c.QueryRow(ctx, `SELECT current_setting('TimeZone'), coalesce(max(abs(extract(epoch FROM (at AT TIME ZONE current_setting('TimeZone')) - (at AT TIME ZONE 'UTC')))), 0)::bigint
			FROM generate_series(statement_timestamp(), statement_timestamp() + interval '1 year', interval '5 days') AS at`).Scan(&name, &seconds)
		if err != nil {
			return err
		}
		if seconds != 0 {
			k.note("column %q is a timestamp without time zone, which settle treats as UTC, but sessions use TimeZone %s, so now() written by other programs is off by up to %v; use timestamptz, and after that change restart every process that uses the table",
				k.l.Columns()[r], name, time.Duration(seconds)*time.Second)
		}
		return nil
	}
	return nil
}
