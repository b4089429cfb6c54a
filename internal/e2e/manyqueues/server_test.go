// Package manyqueues counts the statements of an app that has many queues in one table.
package manyqueues

import (
	"context"
	"crypto/rand"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// onDistantServer runs a test on the fake clock, where each round trip takes the given time. take returns the
// statements since its previous call. A proxy counts them, so those of the dialects' own checks are included.
func onDistantServer(t *testing.T, kind string, roundTrip time.Duration, test func(t *testing.T, db *engine.Database, take func() int)) {
	if kind == sqltest.SQLite {
		synctest.Test(t, func(t *testing.T) {
			db, sent := countedSQLite(t, roundTrip)
			test(t, db, func() int { return int(sent.Swap(0)) })
		})
		return
	}
	behindProxy(t, kind, func(t *testing.T, proxy *faults.Database) {
		var taken int
		test(t, openDistant(t, kind, proxy.URL(), roundTrip), func() int {
			before := taken
			taken = proxy.Load().Statements
			return taken - before
		})
	})
}

// behindProxy runs a test on the fake clock, with a proxy for a new database of a server.
func behindProxy(t *testing.T, kind string, test func(*testing.T, *faults.Database)) {
	proxy := faults.ProxyDatabase(t, sqltest.NewDatabase(t, kind)) // its reads would stop the fake clock
	proxy.Slow(faults.Slowness{Delay: time.Nanosecond})
	synctest.Test(t, func(t *testing.T) { test(t, proxy) })
}

func openDistant(t *testing.T, kind, dsn string, roundTrip time.Duration) *engine.Database {
	line := new(sqltest.ClockLine)
	line.DelayReplies(roundTrip)
	dial := func(_ context.Context, _, address string) (net.Conn, error) {
		return line.Dial(func() (net.Conn, error) { return net.Dial("tcp", address) }) // the context's deadline is on the fake clock
	}
	if kind == sqltest.Postgres {
		config, err := pgxpool.ParseConfig(dsn)
		require.NoError(t, err)
		config.MaxConns = 10
		config.ConnConfig.DialFunc = dial
		pool, err := pgxpool.NewWithConfig(context.Background(), config)
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		db, err := postgres.Wrap(pool, postgres.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		sqltest.FailOnFallback(t, db.Database())
		return db.Database()
	}
	network := rand.Text()
	mysqldriver.RegisterDialContext(network, func(ctx context.Context, address string) (net.Conn, error) { return dial(ctx, "tcp", address) })
	t.Cleanup(func() { mysqldriver.DeregisterDialContext(network) })
	db, err := mysql.Open(strings.Replace(dsn, "tcp(", network+"(", 1), mysql.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	sqltest.FailOnFallback(t, db.Database())
	return db.Database()
}

// countedSQLite returns a database whose statements are counted and delayed.
func countedSQLite(t *testing.T, delay time.Duration) (*engine.Database, *atomic.Int64) {
	file, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{Poll: 500 * time.Millisecond})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, file.Close()) })
	db := file.Database()
	sqltest.FailOnFallback(t, db)
	c := counter{new(atomic.Int64), delay}
	db.DB = countedPool{countedExecer{db.DB, c}, db.DB}
	db.Durable = countedPool{countedExecer{db.Durable, c}, db.Durable}
	return db, c.sent
}

type counter struct {
	sent  *atomic.Int64
	delay time.Duration
}

func (c counter) send(statements int) {
	c.sent.Add(int64(statements))
	time.Sleep(c.delay)
}

type countedExecer struct {
	to engine.Execer
	counter
}

func (e countedExecer) Exec(ctx context.Context, text string, args ...any) (int64, error) {
	e.send(1)
	return e.to.Exec(ctx, text, args...)
}

func (e countedExecer) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	e.send(1)
	return e.to.Query(ctx, text, args...)
}

func (e countedExecer) Batch(ctx context.Context, steps []engine.Step) error {
	e.send(len(steps))
	return e.to.Batch(ctx, steps)
}

type countedPool struct {
	countedExecer
	pool engine.DB
}

func (p countedPool) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := p.pool.Conn(ctx)
	if err != nil {
		return nil, err
	}
	return countedConn{countedExecer{conn, p.counter}, otherConnMethods{conn}}, nil
}

// otherConnMethods is embedded one level deeper than the methods that replace some of its own.
type otherConnMethods struct{ engine.Conn }

type countedConn struct {
	countedExecer
	otherConnMethods
}

// transactionStatements is a generous count for a transaction, whose own statements are not seen.
const transactionStatements = 8

func (c countedConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	c.send(transactionStatements)
	return c.Conn.Begin(ctx, first...)
}

func (c countedConn) Transact(ctx context.Context, steps, after []engine.Step) error {
	c.send(len(steps) + len(after) + 2)
	return c.Conn.Transact(ctx, steps, after)
}
