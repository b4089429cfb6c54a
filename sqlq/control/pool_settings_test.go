package control

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func wrapMySQL(t *testing.T, dsn string) *mysql.DB {
	pool, err := sql.Open("mysql", dsn)
	require.NoError(t, err)
	db, err := mysql.Wrap(pool, mysql.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, errors.Join(db.Close(), pool.Close())) })
	return db
}

func wrapPostgres(t *testing.T, dsn string) *postgres.DB {
	pool, err := pgxpool.New(context.Background(), dsn+"&pool_max_conns=16")
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db, err := postgres.Wrap(pool, postgres.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

func wrapSQLite(t *testing.T, dsn string) *sqlite.DB {
	pool, err := sql.Open("sqlite", dsn)
	require.NoError(t, err)
	db, err := sqlite.Wrap(pool, sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, errors.Join(db.Close(), pool.Close())) })
	return db
}

// runUntilCleanup starts rt and waits until it is ready.
func (f *fleet) runUntilCleanup(rt *settle.Runtime) {
	f.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	f.t.Cleanup(func() {
		cancel()
		assert.NoError(f.t, <-done)
	})
	f.await("the runtime to start", func() bool { return len(done) > 0 || rt.Ready() == nil })
	require.Empty(f.t, done, "Run returned")
}

// awaitWarning waits for a warning about a setting of the pool.
func (f *fleet) awaitWarning(log *warnings, setting string) {
	f.t.Helper()
	f.await("a warning about "+setting, func() bool {
		for line := range strings.Lines(log.String()) {
			if strings.Contains(line, "level=WARN") && strings.Contains(line, "guarantee weakened") && strings.Contains(line, setting) {
				return true
			}
		}
		return false
	})
}

// obeysPause checks that a subscription follows a pause of the name, and handles a message afterwards.
func (f *fleet) obeysPause(sub *settle.Subscription, name string) {
	f.t.Helper()
	require.NoError(f.t, f.ctl.Pause(f.t.Context(), name))
	f.await("the pause", func() bool { return sub.Status().State == settle.StatePaused })
	f.publish(1, settle.Message{})
	require.NoError(f.t, f.ctl.Resume(f.t.Context(), name))
	f.finished()
}

// sideTables tests control and the inbox on a wrapped pool with an unusual setting.
type sideTables[Tx any] struct {
	setting string
	// open returns an ordinary fleet, and a pool with the setting for the same database.
	open func(*testing.T) (*fleet, inbox.DB[Tx])
}

func (s sideTables[Tx]) control(t *testing.T) {
	f, db := s.open(t)
	f.limit(Limit{Concurrency: 1})
	log := new(warnings)
	rt := &settle.Runtime{Logger: silent, Control: New(db, Options{Logger: log.logger()})}
	sub := rt.Handle(f.queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, options(2))
	f.runUntilCleanup(rt)
	f.obeysPause(sub, "jobs")
	f.awaitWarning(log, s.setting)
}

// The first run fails and is rolled back. After that, each of two ids is handled once.
func (s sideTables[Tx]) inbox(t *testing.T) {
	f, db := s.open(t)
	box := inbox.New(db, inbox.Options{Consumer: "billing", Logger: silent})
	require.NoError(t, inbox.New(f.db.(inbox.DB[Tx]), inbox.Options{Consumer: "billing"}).CreateTable(t.Context()))
	log := new(warnings)
	var runs atomic.Int64
	rt := &settle.Runtime{Logger: log.logger()}
	box.Handle(rt, f.queue, func(context.Context, Tx, *settle.Delivery) settle.Outcome {
		if runs.Add(1) == 1 {
			return settle.Retry(errors.New("first run"))
		}
		return settle.Ack()
	}, settle.Options{Workers: 1, Timeout: time.Minute, MaxAttempts: 2, DeadLetter: "jobs.dead"})
	f.runUntilCleanup(rt)
	for _, id := range []string{"a", "b", "a"} {
		require.NoError(t, f.queue.Publish(t.Context(), settle.Message{ID: id}))
	}
	f.finished()
	assert.EqualValues(t, 3, runs.Load())
	f.awaitWarning(log, s.setting)
}

func TestStart_SideTablesWarnOfPoolSettings(t *testing.T) {
	t.Parallel()
	run := func(name string, test func(*testing.T)) {
		t.Run(name, func(t *testing.T) {
			kind, _, _ := strings.Cut(name, "/")
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			test(t)
		})
	}
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		for _, parameter := range []string{"sql_mode=%27%27", "autocommit=0", "charset=latin1", "sql_select_limit=1000"} {
			setting, _, _ := strings.Cut(parameter, "=")
			s := sideTables[*sql.Tx]{setting, func(t *testing.T) (*fleet, inbox.DB[*sql.Tx]) {
				f := newFleet(t, kind)
				return f, wrapMySQL(t, f.url+"?"+parameter)
			}}
			run(kind+"/"+setting+"/control", s.control)
			run(kind+"/"+setting+"/inbox", s.inbox)
		}
	}

	latin1 := sideTables[pgx.Tx]{"client_encoding", func(t *testing.T) (*fleet, inbox.DB[pgx.Tx]) {
		f := newFleet(t, sqltest.Postgres)
		return f, wrapPostgres(t, f.url+"&client_encoding=LATIN1")
	}}
	run("postgres/client_encoding/control", latin1.control)
	run("postgres/client_encoding/inbox", latin1.inbox)

	journal := sideTables[*sql.Tx]{"journal_mode", func(t *testing.T) (*fleet, inbox.DB[*sql.Tx]) {
		// A second pool could not use WAL mode, so this one also creates the tables.
		db := wrapSQLite(t, sqltest.NewDatabase(t, sqltest.SQLite)+"?_pragma=busy_timeout(30000)&_pragma=journal_mode(OFF)")
		f := &fleet{t: t, db: db, ctl: New(db, Options{Logger: silent}), broker: new(settlemem.Broker)}
		f.queue = f.broker.Queue("jobs")
		require.NoError(t, f.ctl.CreateTable(t.Context()))
		return f, db
	}}
	run("sqlite/journal_mode/control", journal.control)
	run("sqlite/journal_mode/inbox", journal.inbox)
}

// In a session that cannot represent them, two ids are stored as the same question marks.
func TestInbox_NeverSkipsAnIDThatTheSessionCorrupts(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			f := newFleet(t, kind)
			box := inbox.New(wrapMySQL(t, f.url+"?sql_mode=%27%27&charset=utf8mb3"), inbox.Options{Consumer: "billing", Logger: silent})
			require.NoError(t, box.CreateTable(t.Context()))
			var runs atomic.Int64
			rt := &settle.Runtime{Logger: silent}
			box.Handle(rt, f.queue, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome {
				runs.Add(1)
				return settle.Ack()
			}, options(1))
			f.runUntilCleanup(rt)
			long := strings.Repeat("x", 2000)
			ids := []string{"\U0001F600", "\U0001F601", long + "a", long + "b"}
			for _, id := range ids {
				require.NoError(t, f.queue.Publish(t.Context(), settle.Message{ID: id}))
			}
			f.await("an empty queue", func() bool { return f.queue.Len() == 0 })
			assert.Equal(t, len(ids), int(runs.Load())+len(f.broker.Queue("jobs.dead").Messages()))
		})
	}
}
