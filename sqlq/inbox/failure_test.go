package inbox_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	neturl "net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// This file tests database failures and misbehaving handlers.

// onFakeClockServer runs a test on the fake clock, unless the database has no server. db connects
// through line, and direct bypasses it.
func (db *database) onFakeClockServer(t *testing.T, test func(t *testing.T, direct, db *database, line *sqltest.ClockLine)) {
	if db.kind == sqltest.SQLite {
		t.Skip("it has no server")
	}
	sqltest.OnFakeClock(t, db.kind, db.url, func(t *testing.T, connect func() *sqltest.ClockLine) {
		direct := db.openOnFakeClock(t, connect())
		sqltest.FailOnFallback(t, direct.Database)
		line := connect()
		test(t, direct, db.openOnFakeClock(t, line), line)
	})
}

// The mark shows that the commit succeeded, so the handler does not run again and no attempt is
// used.
func TestHandle_ResolvesLostCommitReplyByMark(t *testing.T) {
	t.Parallel()
	everyKindIn(t, services.Tiers{sqltest.MariaDB: services.TestAll}, func(t *testing.T, db *database) {
		db.onFakeClockServer(t, func(t *testing.T, direct, db *database, line *sqltest.ClockLine) {
			b := db.newInbox(t, billing())
			var broker settlemem.Broker
			q := broker.Queue("orders")
			var calls atomic.Int64
			serve(t, b, q, db.writer(func(*settle.Delivery) settle.Outcome {
				calls.Add(1)
				line.DelayReplies(time.Second) // including the reply to the commit
				return settle.Ack()
			}), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
			publish(t, q, "m")
			sqltest.Eventually(t, direct.Database, 1, "SELECT count(*) FROM inbox")
			assert.Equal(t, 1, q.Len(), "the message is not acked before the reply")
			line.Restore()
			line.Sever()
			awaitEmpty(t, q)
			assert.EqualValues(t, 1, calls.Load())
			assert.Equal(t, 1, direct.count(t, "effects"))
			assert.Zero(t, broker.Queue("dead").Len())
		})
	})
}

// The outage is longer than the handler's Timeout, but uses no attempt.
func TestHandle_WaitsOutDatabaseOutage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		db.onFakeClockServer(t, func(t *testing.T, _, db *database, line *sqltest.ClockLine) {
			b := db.newInbox(t, billing())
			var broker settlemem.Broker
			q := broker.Queue("orders")
			const timeout = 500 * time.Millisecond
			serve(t, b, q, db.writer(ack), settle.Options{Workers: 4, MaxAttempts: 1, DeadLetter: "dead", Timeout: timeout})
			publish(t, q, "before")
			awaitEmpty(t, q)
			line.Refuse()
			line.Sever()
			publish(t, q, ids(0, 10)...)
			time.Sleep(2 * timeout) // the length of the outage
			assert.Equal(t, 10, q.Len())
			line.Restore()
			awaitEmpty(t, q)
			assert.Zero(t, broker.Queue("dead").Len())
			assert.Equal(t, 11, db.count(t, "effects"))
		})
	})
}

func TestHandle_WaitsWhileLoginsAreDenied(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			admin, err := open(kind, sqltest.NewDatabase(t, kind))
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, admin.close()) })
			url, shut, unlock := lockableDatabase(t, admin)
			var failed atomic.Int64
			db, err := openCounted(kind, url, &failed)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, db.close()) })
			b := db.newInbox(t, billing())
			var broker settlemem.Broker
			q := broker.Queue("orders")
			serve(t, b, q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
			publish(t, q, "before")
			awaitEmpty(t, q)
			shut()
			publish(t, q, "m")
			require.Eventually(t, func() bool { return failed.Load() > 5 }, sqltest.Deadline, 10*time.Millisecond)
			unlock()
			awaitEmpty(t, q)
			assert.Zero(t, broker.Queue("dead").Len())
			// The pool may still hold connections that the server has closed, so retry the query.
			sqltest.Eventually(t, db.Database, 2, "SELECT count(*) FROM effects")
		})
	}
}

// countingDB counts the handler transactions that fail to begin.
type countingDB[T any] struct {
	inbox.DB[T]
	failed *atomic.Int64
}

func (c countingDB[T]) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[T], error) {
	tx, err := c.DB.HandlerTx(ctx, first...)
	if err != nil {
		c.failed.Add(1)
	}
	return tx, err
}

func openCounted(kind, url string, failed *atomic.Int64) (*database, error) {
	if kind == sqltest.Postgres {
		db, err := postgres.Open(url, postgres.Options{})
		return databaseOf(kind, url, countingDB[pgx.Tx]{db, failed}, postgres.Tx, db.Close), err
	}
	db, err := mysql.Open(url, mysql.Options{})
	return databaseOf(kind, url, countingDB[*sql.Tx]{db, failed}, mysql.Tx, db.Close), err
}

// lockableDatabase returns the URL of a new database or user, and functions that deny and allow
// logins with it.
func lockableDatabase(t *testing.T, admin *database) (url string, shut, unlock func()) {
	name := fmt.Sprintf("closing_%d", time.Now().UnixNano())
	if admin.kind == sqltest.Postgres {
		admin.exec(t, "CREATE DATABASE "+name)
		t.Cleanup(func() { admin.exec(t, "DROP DATABASE "+name+" WITH (FORCE)") })
		at, err := neturl.Parse(services.URL(t, services.Postgres))
		require.NoError(t, err)
		at.Path = "/" + name
		return at.String(), func() {
			admin.exec(t, "ALTER DATABASE "+name+" ALLOW_CONNECTIONS false")
			admin.exec(t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = $1::text", name)
		}, func() { admin.exec(t, "ALTER DATABASE "+name+" ALLOW_CONNECTIONS true") }
	}
	admin.exec(t, "CREATE USER "+name+" IDENTIFIED BY 'settle'")
	t.Cleanup(func() { admin.exec(t, "DROP USER "+name) })
	home := admin.url[strings.LastIndexByte(admin.url, '/')+1:]
	admin.exec(t, "GRANT ALL ON "+home+".* TO "+name)
	return name + ":settle" + admin.url[strings.LastIndexByte(admin.url, '@'):], func() {
		admin.exec(t, "ALTER USER "+name+" ACCOUNT LOCK")
		for {
			id := sqltest.One[int64](t, admin.Database, "SELECT COALESCE(MAX(ID), 0) FROM information_schema.PROCESSLIST WHERE USER = ?", name)
			if id == 0 {
				return
			}
			_, _ = admin.DB.Exec(t.Context(), fmt.Sprintf("KILL %d", id)) // the connection may have closed already
		}
	}, func() { admin.exec(t, "ALTER USER "+name+" ACCOUNT UNLOCK") }
}

// The handler runs COMMIT or ROLLBACK itself. No message is lost or takes effect twice.
func TestHandle_HandlerEndsOwnTransaction(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.newInbox(t, billing())
		for _, c := range []struct {
			ends    string
			outcome settle.Outcome
			effects int
			dead    string // the cause
		}{
			{ends: "COMMIT", outcome: settle.Ack(), effects: 1},
			{ends: "COMMIT", outcome: settle.Retry(errOops), effects: 1, dead: "its partial work and the message's mark are committed"},
			{ends: "COMMIT", outcome: settle.DeadLetter(errOops), effects: 1, dead: "its partial work and the message's mark are committed"},
			{ends: "ROLLBACK", outcome: settle.Ack(), dead: "the handler ended its own transaction"},
			{ends: "ROLLBACK", outcome: settle.Retry(errOops), dead: "oops"},
		} {
			var broker settlemem.Broker
			q := broker.Queue("orders")
			stop := serve(t, b, q, func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
				assert.NoError(t, db.write(ctx, tx, d))
				_, err := tx.Exec(ctx, c.ends)
				assert.NoError(t, err)
				return c.outcome
			}, settle.Options{MaxAttempts: 2, DeadLetter: "dead"})
			publish(t, q, "m")
			awaitEmpty(t, q)
			require.NoError(t, stop())
			assert.Equal(t, c.effects, db.count(t, "effects"), "%+v", c)
			if dead := broker.Queue("dead").Messages(); c.dead == "" {
				assert.Empty(t, dead)
			} else if assert.Len(t, dead, 1) {
				assert.Contains(t, dead[0].Headers.Get(settle.HeaderDeadCause), c.dead)
			}
			db.exec(t, "DELETE FROM effects")
			db.exec(t, "DELETE FROM inbox")
		}
	})
}

func TestHandle_WaitsForMissingTable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.newInbox(t, billing())
		var broker settlemem.Broker
		q := broker.Queue("orders")
		serve(t, b, q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
		publish(t, q, "before")
		awaitEmpty(t, q)
		db.exec(t, "ALTER TABLE inbox RENAME TO elsewhere")
		publish(t, q, "m")
		time.Sleep(300 * time.Millisecond) // the length of the fault
		assert.Equal(t, 1, q.Len())
		db.exec(t, "ALTER TABLE elsewhere RENAME TO inbox")
		awaitEmpty(t, q)
		assert.Equal(t, 2, db.count(t, "effects"))
		assert.Zero(t, broker.Queue("dead").Len())
	})
}

// fullDiskDB fails the given number of commits with SQLITE_FULL.
type fullDiskDB struct {
	*sqlite.DB
	times *atomic.Int64
}

func (f fullDiskDB) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[*sql.Tx], error) {
	tx, err := f.DB.HandlerTx(ctx, first...)
	commit := tx.Commit
	tx.Commit = func() error {
		if f.times.Add(-1) < 0 {
			return commit()
		}
		return errors.Join(diskFullError{}, tx.Rollback())
	}
	return tx, err
}

type diskFullError struct{}

func (diskFullError) Error() string { return "database or disk is full" }
func (diskFullError) Code() int     { return 13 }

func TestHandle_WaitsWhileDiskIsFull(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := sqltest.NewDatabase(t, sqltest.SQLite)
	on, err := sqlite.Open(url, sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, on.Close()) })
	times := new(atomic.Int64)
	times.Store(7)
	db := databaseOf(sqltest.SQLite, url, fullDiskDB{on, times}, sqlite.Tx, on.Close)
	var broker settlemem.Broker
	q := broker.Queue("orders")
	serve(t, db.newInbox(t, billing()), q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
	publish(t, q, "m")
	awaitEmpty(t, q)
	assert.Zero(t, broker.Queue("dead").Len())
	assert.Equal(t, 1, db.count(t, "effects"))
}

// staleDB simulates a lagging replica: reads outside a transaction find no marks.
type staleDB struct{ engine.DB }

func (s staleDB) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	rows, err := s.DB.Query(ctx, sql, args...)
	if err == nil && strings.HasPrefix(sql, "SELECT t.") && !strings.HasSuffix(sql, "FOR UPDATE") {
		return emptyRows{rows}, nil
	}
	return rows, err
}

type emptyRows struct{ engine.Rows }

func (emptyRows) Next() bool { return false }

func TestHandle_SkipsDuplicateDespiteReplicaLag(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.newInbox(t, billing())
		db.DB = staleDB{db.DB}
		var broker settlemem.Broker
		q := broker.Queue("orders")
		serve(t, b, q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
		publish(t, q, "m", "m")
		awaitEmpty(t, q)
		assert.Zero(t, broker.Queue("dead").Len())
	})
}

// The handler changes the search path of a pooled connection. All marks must still go to the
// original table.
func TestHandle_IgnoresSearchPathSetByHandler(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.newInbox(t, billing())
		home, err := db.Dialect.Home(t.Context(), db.DB, "inbox")
		require.NoError(t, err)
		if db.kind == sqltest.SQLite {
			t.Skip("SQLite has no search path")
		}
		other := home + "_other"
		set := "USE "
		if db.kind == sqltest.Postgres {
			set = "SET search_path = "
		}
		db.exec(t, "CREATE SCHEMA "+other)
		drop := "DROP SCHEMA " + other
		if db.kind == sqltest.Postgres {
			drop = "SET client_min_messages = error; " + drop + " CASCADE"
		}
		t.Cleanup(func() { db.exec(t, drop) })
		db.exec(t, "CREATE TABLE "+other+".inbox AS SELECT * FROM inbox")
		q := new(settlemem.Broker).Queue("orders")
		serve(t, b, q, func(ctx context.Context, tx engine.Execer, _ *settle.Delivery) settle.Outcome {
			if _, err := tx.Exec(ctx, set+other); err != nil {
				return settle.Retry(err)
			}
			return settle.Ack()
		}, settle.Options{})
		publish(t, q, ids(0, 5)...)
		awaitEmpty(t, q)
		assert.Equal(t, 5, db.count(t, home+".inbox"))
		assert.Zero(t, db.count(t, other+".inbox"))
	})
}

// A handler that ignores its Timeout counts as failed when Run ends. If its message were released,
// it would hang every later process too.
func TestHandle_HungHandlerUsesAttemptAtShutdown(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		if db.variant != sqltest.SQLite && db.variant != sqltest.Postgres {
			return // this tests the runtime, so two databases are enough
		}
		sqltest.OnFakeClock(t, db.kind, db.url, func(t *testing.T, connect func() *sqltest.ClockLine) {
			db := db.openOnFakeClock(t, connect())
			sqltest.FailOnFallback(t, db.Database)
			b := db.newInbox(t, billing())
			var broker settlemem.Broker
			q := broker.Queue("orders")
			begun := make(chan struct{})
			proceed := make(chan struct{})
			rt := &settle.Runtime{Logger: sqltest.Quiet, DrainTimeout: 1500 * time.Millisecond}
			b.handle(rt, q, func(context.Context, engine.Execer, *settle.Delivery) settle.Outcome {
				close(begun)
				<-proceed
				return settle.Ack()
			}, settle.Options{MaxAttempts: 1, DeadLetter: "dead", Timeout: time.Millisecond})
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error, 1)
			go func() { ended <- rt.Run(ctx) }()
			publish(t, q, "m")
			<-begun
			cancel()
			<-ended
			close(proceed)
			dead := broker.Queue("dead").Messages()
			require.Len(t, dead, 1)
			assert.Contains(t, dead[0].Headers.Get(settle.HeaderDeadCause), settle.ErrTimeout.Error())
		})
	})
}

// The status shows the error as long as messages wait, even while the source delivers more.
func TestStatus_ReportsWaitForDatabase(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.newInbox(t, billing())
		q := new(settlemem.Broker).Queue("orders")
		var sub *settle.Subscription
		sqltest.Serve(t, func(rt *settle.Runtime) {
			sub = b.handle(rt, q, db.writer(ack), settle.Options{Prefetch: 10, Timeout: sqltest.Deadline})
		})
		publish(t, q, "before")
		awaitEmpty(t, q)
		waits := func() bool { s := sub.Status(); return s.State != settle.StateOpen && s.Err != nil }
		assert.False(t, waits())
		db.exec(t, "ALTER TABLE inbox RENAME TO elsewhere")
		publish(t, q, "a")
		require.Eventually(t, waits, sqltest.Deadline, time.Millisecond)
		publish(t, q, "b", "c")
		require.Eventually(t, func() bool { return sub.Status().InWork == 3 }, sqltest.Deadline, time.Millisecond)
		assert.True(t, waits())
		db.exec(t, "ALTER TABLE elsewhere RENAME TO inbox")
		awaitEmpty(t, q)
		require.Eventually(t, func() bool { return sub.Status().State == settle.StateOpen }, sqltest.Deadline, time.Millisecond)
	})
}
