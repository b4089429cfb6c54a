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
	"github.com/settlemq/settle/internal/faults"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// This file has the database in trouble, and handlers that do what they should not.

// everyServer runs a test on a database behind a proxy; direct leads past that.
func everyServer(t *testing.T, test func(t *testing.T, direct, db *database, line *faults.Line)) {
	everyKind(t, func(t *testing.T, direct *database) {
		if direct.kind == sqltest.SQLite {
			t.Skip("it has no server")
		}
		line := faults.Proxy(t, direct.url)
		db, err := open(direct.way, line.URL())
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, db.close()) })
		test(t, direct, db, line)
	})
}

// A commit whose answer is lost is found out about by the mark: the handler is not called again, and no attempt is spent.
func TestTheAnswerOfACommitIsLost(t *testing.T) {
	t.Parallel()
	everyServer(t, func(t *testing.T, direct, db *database, line *faults.Line) {
		b := db.make(t, billing())
		var broker settlemem.Broker
		q := broker.Queue("orders")
		var calls atomic.Int64
		serve(t, b, q, db.writer(func(*settle.Delivery) settle.Outcome {
			calls.Add(1)
			line.Delay(time.Second) // the answer comes so long after the commit
			return settle.Ack()
		}), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
		publish(t, q, "m")
		sqltest.Eventually(t, direct.Database, 1, "SELECT count(*) FROM inbox")
		assert.Equal(t, 1, q.Len(), "it is not acknowledged before")
		line.Restore()
		line.Sever()
		empty(t, q)
		assert.EqualValues(t, 1, calls.Load())
		assert.Equal(t, 1, direct.count(t, "effects"))
		assert.Zero(t, broker.Queue("dead").Len())
	})
}

// While the database is away messages wait for it, longer than a handler may take, and spend no attempt.
func TestTheDatabaseIsAway(t *testing.T) {
	t.Parallel()
	everyServer(t, func(t *testing.T, _, db *database, line *faults.Line) {
		b := db.make(t, billing())
		var broker settlemem.Broker
		q := broker.Queue("orders")
		serve(t, b, q, db.writer(ack), settle.Options{Workers: 4, MaxAttempts: 1, DeadLetter: "dead", Timeout: 200 * time.Millisecond})
		publish(t, q, "before")
		empty(t, q)
		line.Refuse()
		line.Sever()
		publish(t, q, ids(0, 10)...)
		time.Sleep(time.Second) // the fault itself, not a wait for something
		assert.Equal(t, 10, q.Len())
		line.Restore()
		empty(t, q)
		assert.Zero(t, broker.Queue("dead").Len())
		assert.Equal(t, 11, db.count(t, "effects"))
	})
}

// A server that lets nobody in refuses no message: they wait until it does, and spend no attempt.
func TestTheServerLetsNobodyIn(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			admin, err := open(kind, sqltest.Home(t, kind))
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, admin.close()) })
			url, shut, unlock := closing(t, admin)
			var failed atomic.Int64
			db, err := openCounted(kind, url, &failed)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, db.close()) })
			b := db.make(t, billing())
			var broker settlemem.Broker
			q := broker.Queue("orders")
			serve(t, b, q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
			publish(t, q, "before")
			empty(t, q)
			shut()
			publish(t, q, "m")
			require.Eventually(t, func() bool { return failed.Load() > 5 }, sqltest.Deadline, 10*time.Millisecond)
			unlock()
			empty(t, q)
			assert.Zero(t, broker.Queue("dead").Len())
			// The pool of statements may still hold connections that the server has ended: the count is asked for until one answers.
			sqltest.Eventually(t, db.Database, 2, "SELECT count(*) FROM effects")
		})
	}
}

// counted counts the transactions for handlers that do not begin.
type counted[T any] struct {
	inbox.DB[T]
	failed *atomic.Int64
}

func (c counted[T]) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[T], error) {
	tx, err := c.DB.HandlerTx(ctx, first...)
	if err != nil {
		c.failed.Add(1)
	}
	return tx, err
}

func openCounted(kind, url string, failed *atomic.Int64) (*database, error) {
	if kind == sqltest.Postgres {
		db, err := postgres.Open(url, postgres.Options{})
		return databaseOf(kind, url, counted[pgx.Tx]{db, failed}, postgres.Tx, db.Close), err
	}
	db, err := mysql.Open(url, mysql.Options{})
	return databaseOf(kind, url, counted[*sql.Tx]{db, failed}, mysql.Tx, db.Close), err
}

// closing returns what opens a database beside that of admin, and what has its server let nobody in, and again.
func closing(t *testing.T, admin *database) (url string, shut, unlock func()) {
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
			_, _ = admin.DB.Exec(t.Context(), fmt.Sprintf("KILL %d", id)) // it may be gone by itself
		}
	}, func() { admin.exec(t, "ALTER USER "+name+" ACCOUNT UNLOCK") }
}

// A handler that ends its transaction itself loses no message and has no effect twice.
func TestAHandlerThatEndsItsTransaction(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.make(t, billing())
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
			empty(t, q)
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

// A table that goes while handlers run is waited for.
func TestTheTableGoes(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.make(t, billing())
		var broker settlemem.Broker
		q := broker.Queue("orders")
		serve(t, b, q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
		publish(t, q, "before")
		empty(t, q)
		db.exec(t, "ALTER TABLE inbox RENAME TO elsewhere")
		publish(t, q, "m")
		time.Sleep(300 * time.Millisecond) // the fault itself
		assert.Equal(t, 1, q.Len())
		db.exec(t, "ALTER TABLE elsewhere RENAME TO inbox")
		empty(t, q)
		assert.Equal(t, 2, db.count(t, "effects"))
		assert.Zero(t, broker.Queue("dead").Len())
	})
}

// full is a database whose commits fail for want of room on its disk, some times.
type full struct {
	*sqlite.DB
	times *atomic.Int64
}

func (f full) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[*sql.Tx], error) {
	tx, err := f.DB.HandlerTx(ctx, first...)
	commit := tx.Commit
	tx.Commit = func() error {
		if f.times.Add(-1) < 0 {
			return commit()
		}
		return errors.Join(noRoom{}, tx.Rollback())
	}
	return tx, err
}

type noRoom struct{}

func (noRoom) Error() string { return "database or disk is full" }
func (noRoom) Code() int     { return 13 }

// While the disk is full messages wait, and spend no attempt.
func TestTheDiskIsFull(t *testing.T) {
	t.Parallel()
	url := sqltest.Home(t, sqltest.SQLite)
	on, err := sqlite.Open(url, sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, on.Close()) })
	times := new(atomic.Int64)
	times.Store(7)
	db := databaseOf(sqltest.SQLite, url, full{on, times}, sqlite.Tx, on.Close)
	var broker settlemem.Broker
	q := broker.Queue("orders")
	serve(t, db.make(t, billing()), q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
	publish(t, q, "m")
	empty(t, q)
	assert.Zero(t, broker.Queue("dead").Len())
	assert.Equal(t, 1, db.count(t, "effects"))
}

// stale is a database whose reads outside of transactions come from a replica that has no mark yet.
type stale struct{ engine.DB }

func (s stale) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	rows, err := s.DB.Query(ctx, sql, args...)
	if err == nil && strings.HasPrefix(sql, "SELECT t.") && !strings.HasSuffix(sql, "FOR UPDATE") {
		return none{rows}, nil
	}
	return rows, err
}

type none struct{ engine.Rows }

func (none) Next() bool { return false }

// A message that was handled is acknowledged without its handler also where a replica does not have its mark yet.
func TestAReplicaThatIsBehind(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.make(t, billing())
		db.DB = stale{db.DB}
		var broker settlemem.Broker
		q := broker.Queue("orders")
		serve(t, b, q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
		publish(t, q, "m", "m")
		empty(t, q)
		assert.Zero(t, broker.Queue("dead").Len())
	})
}

// A handler that has its connection look elsewhere for tables, which the pool gets back like that, has all marks go to the one table.
func TestAHandlerThatSetsASearchPath(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.make(t, billing())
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
		empty(t, q)
		assert.Equal(t, 5, db.count(t, home+".inbox"))
		assert.Zero(t, db.count(t, other+".inbox"))
	})
}

// A message whose handler goes on after its Timeout has failed when Run ends: given back, it would hang in each process that follows.
func TestAHandlerThatHangsCounts(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		if db.way != sqltest.SQLite && db.way != sqltest.Postgres {
			return // it is about the runtime
		}
		b := db.make(t, billing())
		var broker settlemem.Broker
		q := broker.Queue("orders")
		begun := make(chan struct{})
		goOn := make(chan struct{})
		rt := &settle.Runtime{Logger: sqltest.Quiet, DrainTimeout: 1500 * time.Millisecond}
		b.handle(rt, q, func(context.Context, engine.Execer, *settle.Delivery) settle.Outcome {
			close(begun)
			<-goOn
			return settle.Ack()
		}, settle.Options{MaxAttempts: 1, DeadLetter: "dead", Timeout: time.Millisecond})
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- rt.Run(ctx) }()
		publish(t, q, "m")
		<-begun
		cancel()
		<-ended
		close(goOn)
		dead := broker.Queue("dead").Messages()
		require.Len(t, dead, 1)
		assert.Contains(t, dead[0].Headers.Get(settle.HeaderDeadCause), settle.ErrTimeout.Error())
	})
}

// While messages wait for the inbox's database the state of their registration says so, whatever its source does meanwhile.
func TestTheStateSaysThatMessagesWait(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.make(t, billing())
		q := new(settlemem.Broker).Queue("orders")
		var sub *settle.Subscription
		sqltest.Serve(t, func(rt *settle.Runtime) {
			sub = b.handle(rt, q, db.writer(ack), settle.Options{Prefetch: 10, Timeout: sqltest.Deadline})
		})
		publish(t, q, "before")
		empty(t, q)
		waits := func() bool { s := sub.Status(); return s.State != settle.StateOpen && s.Err != nil }
		assert.False(t, waits())
		db.exec(t, "ALTER TABLE inbox RENAME TO elsewhere")
		publish(t, q, "a")
		require.Eventually(t, waits, sqltest.Deadline, time.Millisecond)
		publish(t, q, "b", "c")
		require.Eventually(t, func() bool { return sub.Status().InWork == 3 }, sqltest.Deadline, time.Millisecond)
		assert.True(t, waits())
		db.exec(t, "ALTER TABLE elsewhere RENAME TO inbox")
		empty(t, q)
		require.Eventually(t, func() bool { return sub.Status().State == settle.StateOpen }, sqltest.Deadline, time.Millisecond)
	})
}
