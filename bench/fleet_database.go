package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"net/url"
	"os"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// This file prepares the fleet's database: its tables, its history, its connection limit and its lock.

// The jobs of a large table.
const (
	historyCompleted = 2_000_000
	historyScheduled = 200_000
	historyDead      = 50_000
)

func tableOf(library string) string {
	if isRiver(library) {
		return "river_job"
	}
	return "bench_jobs"
}

// prepare creates the tables as an earlier deploy would have. It returns a counter of the jobs that
// complete afterwards.
func (l fleetLoad) prepare(ctx context.Context, t *queueTable, library string, scale int) (counter, error) {
	err := t.exec(ctx, "DROP TABLE IF EXISTS bench_users, bench_jobs_steps, bench_jobs_batches, bench_jobs_batch_parts, bench_schedules, bench_settle_control",
		"CREATE TABLE bench_users (id serial PRIMARY KEY, email text)")
	if err != nil {
		return nil, err
	}
	if isRiver(library) {
		return prepareRiver(ctx, t)
	}
	reuse := l.large && t.hasHistory(ctx, scale)
	if !reuse {
		if err := t.exec(ctx, "DROP TABLE IF EXISTS bench_jobs"); err != nil {
			return nil, err
		}
	}
	migrator, err := t.service(ctx, replica{l.ordinaryLoad, library, false}, os.Getenv(t.variable))
	if err != nil {
		return nil, err
	}
	if err := migrator.stop(); err != nil {
		return nil, err
	}
	if l.large && !reuse {
		if err := t.fillHistory(ctx, l.queues, scale); err != nil {
			return nil, err
		}
	}
	if err := t.refresh(ctx, l.large); err != nil {
		return nil, err
	}
	var last int64
	err = t.sql.QueryRowContext(ctx, "SELECT coalesce(max(id), 0) FROM bench_jobs").Scan(&last)
	return sqlCount(t.sql, fmt.Sprint("bench_jobs WHERE processed_at IS NOT NULL AND id > ", last)), err
}

func (t *queueTable) exec(ctx context.Context, statements ...string) error {
	for _, statement := range statements {
		if _, err := t.sql.ExecContext(ctx, statement); err != nil {
			return err
		}
	}
	return nil
}

// hasHistory reports whether a run of the last day has left a large table, with no unfinished job.
func (t *queueTable) hasHistory(ctx context.Context, scale int) bool {
	unfinished := "bench_jobs WHERE processed_at IS NULL"
	all, err := sqlCount(t.sql, unfinished)(ctx)
	if err != nil || all != historyScheduled/scale+historyDead/scale {
		return false // the table may not exist
	}
	recent, err := sqlCount(t.sql, unfinished+" AND created_at > "+t.after("-86400"))(ctx)
	return err == nil && recent == all
}

// fillHistory adds the jobs of a large table, spread over the queues. The completed jobs are those of the
// last 28 hours at 20 jobs/s, and the scheduled jobs become due after two days.
func (t *queueTable) fillHistory(ctx context.Context, queues, scale int) error {
	start := time.Now()
	queue := fmt.Sprintf("CONCAT('bench', d.i %% %d)", queues)
	const history = `'1798814032406505 shop:1 1 {"start":1798814032409065,"end":1798814032429796,"outcome":"succeeded"}'`
	// Small inserts in the order of time keep the indexes in the cache, and an interruption cheap.
	const chunk, perSecond = 50_000, 20
	for left := historyCompleted / scale; left > 0; left -= chunk {
		completedAt := fmt.Sprintf("(e.i * 1000 + d.i - %d) / %d", left, perSecond)
		// An ack moves retry_after 200 years ahead, and expires_at to the epoch.
		values := fmt.Sprintf("%s, 2, 'succeeded', %s, %s, %s, '1970-01-01 00:00:00'",
			queue, history, t.after(completedAt), t.after("6307200000 + "+completedAt))
		err := t.insert(ctx, min(left, chunk), "queue, attempt, final_state, history, processed_at, retry_after, expires_at", values)
		if err != nil {
			return err
		}
	}
	err := t.insert(ctx, historyDead/scale, "queue, final_state, history, cause, retry_after",
		fmt.Sprintf("CONCAT(%s, '.dead'), 'dead', %s, 'failed', %s", queue, history, t.after("-(e.i * 1000 + d.i)")))
	if err != nil {
		return err
	}
	err = t.insert(ctx, historyScheduled/scale, "queue, retry_after", queue+", "+t.after("2 * 86400 + e.i * 1000 + d.i"))
	log.Printf("filling the table took %v", time.Since(start).Round(time.Second))
	return err
}

// limitedRole creates a PostgreSQL role with the privileges of the current one and a connection limit.
// It returns the role's DSN, and a function that drops the role.
func limitedRole(ctx context.Context, db *sql.DB, dsn string, limit int) (limited string, drop func() error, err error) {
	u, err := url.Parse(dsn)
	if err != nil {
		return "", nil, err
	}
	var name string // roles belong to the server, so each database needs its own
	if err := db.QueryRowContext(ctx, "SELECT ('bench_' || current_database())::name").Scan(&name); err != nil {
		return "", nil, err
	}
	role := pgx.Identifier{name}.Sanitize()
	drop = func() error {
		_, err := db.ExecContext(context.WithoutCancel(ctx), "DROP ROLE IF EXISTS "+role)
		return err
	}
	if err := drop(); err != nil {
		return "", nil, err
	}
	password := rand.Text()
	_, err = db.ExecContext(ctx, fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%s' CONNECTION LIMIT %d IN ROLE CURRENT_USER", role, password, limit))
	u.User = url.UserPassword(name, password)
	return u.String(), drop, err
}

// limitedUser is limitedRole for MySQL.
func limitedUser(ctx context.Context, db *sql.DB, dsn string, limit int) (limited string, drop func() error, err error) {
	config, err := mysqldriver.ParseDSN(dsn)
	if err != nil {
		return "", nil, err
	}
	config.User, config.Passwd = "bench_"+rand.Text(), rand.Text()
	drop = func() error {
		_, err := db.ExecContext(context.WithoutCancel(ctx), "DROP USER "+config.User)
		return err
	}
	_, err = db.ExecContext(ctx, fmt.Sprintf("CREATE USER %s IDENTIFIED BY '%s' WITH MAX_USER_CONNECTIONS %d", config.User, config.Passwd, limit))
	if err == nil {
		_, err = db.ExecContext(ctx, fmt.Sprintf("GRANT ALL ON `%s`.* TO %s", config.DBName, config.User))
	}
	return config.FormatDSN(), drop, err
}

// tooManyConnections reports whether the server rejected a connection because of an account's limit.
func tooManyConnections(err error) bool {
	if rejected, ok := errors.AsType[*mysqldriver.MySQLError](err); ok {
		return rejected.Number == 1226
	}
	rejected, ok := errors.AsType[*pgconn.PgError](err)
	return ok && rejected.Code == "53300"
}

// whileLocked locks a table for the given time, as a migration might, and calls during meanwhile.
func (t *queueTable) whileLocked(ctx context.Context, table string, length time.Duration, during func() error) (err error) {
	lock, unlock := "LOCK TABLES "+table+" WRITE", "UNLOCK TABLES"
	if t.name == postgresDatabase.name {
		lock, unlock = "BEGIN; LOCK TABLE "+table, "COMMIT"
	}
	conn, err := t.sql.Conn(ctx)
	if err != nil {
		return err
	}
	defer func() {
		_, unlockErr := conn.ExecContext(context.WithoutCancel(ctx), unlock)
		err = errors.Join(err, unlockErr, conn.Close())
	}()
	if _, err := conn.ExecContext(ctx, lock); err != nil {
		return err
	}
	end := time.Now().Add(length)
	if err := during(); err != nil {
		return err
	}
	wait(ctx, time.Until(end))
	return nil
}
