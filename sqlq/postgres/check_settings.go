package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/replay"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file checks the server and the effective session settings, whether those come from the
// server, the database, the user or the DSN.

// settings checks the server's version, writability and durability, and warns of a nullable RetryAfter
// that slows claims.
func (k *checker) settings(ctx context.Context) error {
	var version int
	var recovery, readOnlyDefault, syncs bool
	var synchronous string
	err := queryRow(ctx, k.queries, `SELECT current_setting('server_version_num')::int, pg_is_in_recovery(), current_setting('default_transaction_read_only')::bool,
		current_setting('synchronous_commit'), current_setting('fsync')::bool`).Scan(&version, &recovery, &readOnlyDefault, &synchronous, &syncs)
	if recovery || readOnlyDefault {
		closeConn(k.c) // a retry needs a new session
	}
	switch {
	case err != nil:
		return err
	case version < minVersion:
		return k.configError(hook.SettingDatabase, fmt.Sprintf("PostgreSQL %d is too old; version %d or newer is required", version/10000, minVersion/10000), "upgrade the server")
	case recovery: // not a ConfigError: the standby may soon be promoted
		return fmt.Errorf("%s: the server is a read-only standby; connect to the primary (target_session_attrs=read-write)", k.source)
	case readOnlyDefault:
		return &settle.ConfigError{
			Source: k.source, Setting: "default_transaction_read_only", Reason: "sessions are read-only, so messages cannot be claimed or settled",
			Fix: "turn it off for this user and database", Transient: true,
		}
	}
	if !syncs {
		k.warn("fsync is off, so a crash of the server's machine can corrupt the database; turn it on")
	}
	if synchronous == "off" {
		k.warn("synchronous_commit is off, so a server crash can undo the latest acks and redeliver their messages; turn it on")
	}
	l := k.l
	if l.Has(schema.RolePriority) && l.Has(schema.RoleRetryAfter) && !l.Column(schema.RoleRetryAfter).NotNull {
		k.warn("column %q is nullable in a table with priorities, so claims scan delayed rows; declare it NOT NULL", l.RetryAfter)
	}
	return nil
}

func (k *checker) encoding(ctx context.Context) error { return checkEncoding(ctx, k.queries) }

// connectionLimit warns if this process alone can exceed the lowest connection limit. Behind a
// pooler, the limits apply to the pooler's connections instead.
func (k *checker) connectionLimit(ctx context.Context) error {
	warning, err := replay.Value(ctx, "connection limit", nil, func() (string, error) { return k.connectionWarning(ctx) })
	if warning != "" {
		k.warn("%s", warning)
	}
	return err
}

// connectionWarning returns the warning of connectionLimit, or "".
func (k *checker) connectionWarning(ctx context.Context) (string, error) {
	var name string
	var limit int
	var backend uint32
	err := queryRow(ctx, k.pipeline, `SELECT name, n, pg_backend_pid() FROM (
		SELECT 'max_connections' AS name, current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int AS n
		UNION ALL SELECT 'the CONNECTION LIMIT of the role', rolconnlimit FROM pg_roles WHERE rolname = session_user AND NOT rolsuper
		UNION ALL SELECT 'the CONNECTION LIMIT of the database', datconnlimit FROM pg_database
			WHERE datname = current_database() AND NOT current_setting('is_superuser')::bool
		) AS limits WHERE n >= 0 ORDER BY n LIMIT 1`).Scan(&name, &limit, &backend)
	if sqlState(err) == codeNoPrivilege { // some hosts hide these catalogs
		return "", nil
	}
	if err != nil || backend != k.c.PgConn().PID() {
		return "", err
	}
	return k.demand.Warning(name, limit), nil
}

// checkEncoding rejects a session whose client_encoding is not UTF8, because the server would
// misread the driver's text. A SQL_ASCII database converts nothing, and is exempt.
func checkEncoding(ctx context.Context, db driver.Execer) error {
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
	// minIdleTimeout leaves a margin: a connection that holds locks is pinged once a second.
	minIdleTimeout = 3 * time.Second
	// minStatementTimeout allows for a claim or a large settlement on a busy server.
	minStatementTimeout = time.Second
)

// milliseconds returns an expression for a setting that is a duration, given one for its name. The result is NULL
// if the server lacks the setting. It avoids pg_settings, which some hosts hide.
func milliseconds(name string) string {
	return "(extract(epoch FROM current_setting(" + name + ", true)::interval) * 1000)::bigint"
}

// Cuts implements [schema.Dialect]. Older servers lack transaction_timeout.
func (dialect) Cuts(ctx context.Context, db driver.Execer) (all []schema.Cut, err error) {
	rows, err := db.Query(ctx, `SELECT name, ms FROM (SELECT name, `+milliseconds("name")+` AS ms
		FROM unnest(ARRAY['idle_in_transaction_session_timeout', 'transaction_timeout']) AS name) AS timeouts WHERE ms > 0`)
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
		all = append(all, schema.Cut{Setting: name, After: time.Duration(ms) * time.Millisecond, What: what, Fix: "set it to 0 for this user"})
	}
	return all, errors.Join(rows.Err(), rows.Close())
}

// timeouts warns of timeouts that can end a delivery's transaction, connection or statements.
func (k *checker) timeouts(ctx context.Context) error {
	var idle, statement time.Duration
	err := queryRow(ctx, k.queries, `SELECT coalesce(`+milliseconds("'idle_session_timeout'")+`, 0) * 1000000,
		`+milliseconds("'statement_timeout'")+` * 1000000`).Scan(&idle, &statement)
	if err != nil {
		return err
	}
	if k.l.HoldsTx() {
		cuts, err := dialect{}.Cuts(ctx, k.queries)
		if err != nil {
			return err
		}
		k.warnings = append(k.warnings, schema.Cuts(cuts, k.source, k.l.Use.Timeout)...)
	}
	if k.l.HoldsConn() && idle > 0 && idle < minIdleTimeout {
		k.warn("idle_session_timeout is %v, but connections that hold locks are pinged only once a second; set it to %v or more for this user", idle, minIdleTimeout)
	}
	if statement > 0 && statement < minStatementTimeout {
		k.warn("statement_timeout is %v, so claiming or settling a large batch can time out; set it to %v or more for this user", statement, minStatementTimeout)
	}
	return nil
}

// timeZone warns if a time column has no time zone and the session's zone differs from UTC at any
// time of the year.
func (k *checker) timeZone(ctx context.Context) error {
	for _, r := range []schema.Role{schema.RoleRetryAfter, schema.RoleLockedUntil, schema.RoleProcessedAt, schema.RoleExpiresAt} {
		if !k.l.Has(r) || hasTimeZone(k.l.Column(r)) {
			continue
		}
		var name string
		var seconds int64
		err := queryRow(ctx, k.queries, `SELECT current_setting('TimeZone'), coalesce(max(abs(extract(epoch FROM (at AT TIME ZONE current_setting('TimeZone')) - (at AT TIME ZONE 'UTC')))), 0)::bigint
			FROM generate_series(statement_timestamp(), statement_timestamp() + interval '1 year', interval '5 days') AS at`).Scan(&name, &seconds)
		if err != nil {
			return err
		}
		if seconds != 0 {
			k.warn("column %q is a timestamp without time zone, which settle treats as UTC, but sessions use TimeZone %s, so now() written by other programs is off by up to %v; use timestamptz, and after that change restart every process that uses the table",
				k.l.ColumnName(r), name, time.Duration(seconds)*time.Second)
		}
		return nil
	}
	return nil
}
