package sqltest

import (
	"context"
	"crypto/rand"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/fakeclock"
)

// This file runs a test and a database of any kind on the fake clock of testing/synctest.

// OnFakeClock runs test in a bubble, and makes a database from [NewDatabase] follow the bubble's clock.
// Statements take no time, however slow the machine is. Each call of connect returns a new line to
// the database. On PostgreSQL, create the tables inside the bubble, so that their defaults follow too.
//
// On MySQL and MariaDB, the clock also stands still while a statement waits for a lock.
func OnFakeClock(t *testing.T, kind, dsn string, test func(t *testing.T, connect func() *ClockLine)) {
	t.Helper()
	switch kind {
	case SQLite: // it uses the clock of the process
		fakeclock.Test(t, func(t *testing.T) {
			test(t, func() *ClockLine { return &ClockLine{DSN: dsn} })
		})
	case Postgres:
		postgresOnFakeClock(t, dsn, test)
	default:
		mysqlOnFakeClock(t, dsn, test)
	}
}

func postgresOnFakeClock(t *testing.T, dsn string, test func(*testing.T, func() *ClockLine)) {
	base, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	base.MaxConns = 20
	schema := fakeclock.Install(t, dsn, base.ConnConfig.RuntimeParams["search_path"])
	fakeclock.Test(t, func(t *testing.T) {
		clock := schema.Start(t)
		test(t, func() *ClockLine {
			l := &ClockLine{StepClock: clock.Step}
			config := base.Copy()
			clock.Attach(config.ConnConfig, fakeclock.Fault{})
			l.Carry(config)
			pool, err := pgxpool.NewWithConfig(t.Context(), config)
			require.NoError(t, err)
			t.Cleanup(pool.Close)
			l.Pool = pool
			return l
		})
	})
}

func mysqlOnFakeClock(t *testing.T, dsn string, test func(*testing.T, func() *ClockLine)) {
	base, err := mysqldriver.ParseDSN(dsn)
	require.NoError(t, err)
	base.TLSConfig = "false" // a timestampConn writes the protocol
	// The resolver has global state, which must stay outside the bubble.
	address, err := net.ResolveTCPAddr("tcp", base.Addr)
	require.NoError(t, err)
	var ahead atomic.Int64
	step := func(d time.Duration) { ahead.Add(int64(d)) }
	fakeclock.Test(t, func(t *testing.T) {
		test(t, func() *ClockLine {
			config := base.Clone()
			config.Net = rand.Text()
			l := &ClockLine{DSN: config.FormatDSN(), StepClock: step}
			mysqldriver.RegisterDialContext(config.Net, func(context.Context, string) (net.Conn, error) {
				return l.Dial(func() (net.Conn, error) {
					server, err := net.DialTCP("tcp", nil, address)
					return timestampConn{server, &ahead}, err
				})
			})
			t.Cleanup(func() { mysqldriver.DeregisterDialContext(config.Net) })
			return l
		})
	})
}

// A ClockLine carries connections to a database on the fake clock, and can disturb them like a
// proxy. Its faults do not affect SQLite. It is safe for concurrent use.
type ClockLine struct {
	DSN  string        // for Open of every kind but PostgreSQL
	Pool *pgxpool.Pool // for Wrap of PostgreSQL, whose Open cannot take a dialer

	// StepClock moves the server's clock for all lines. It is nil for SQLite.
	StepClock func(time.Duration)

	mu      sync.Mutex // guards the fields below
	conns   []*lineConn
	refused bool
	delay   time.Duration
}

// Carry routes the connections of a configuration through the line.
func (l *ClockLine) Carry(config *pgxpool.Config) {
	dial := config.ConnConfig.DialFunc
	config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		return l.Dial(func() (net.Conn, error) { return dial(ctx, network, address) })
	}
}

// Dial routes the connection that open returns through the line.
func (l *ClockLine) Dial(open func() (net.Conn, error)) (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.refused {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	conn, err := open()
	if err != nil {
		return nil, err
	}
	c := &lineConn{Conn: conn, line: l, severed: make(chan struct{})}
	l.conns = append(l.conns, c)
	return c, nil
}

// Sever closes every open connection. New connections are still accepted.
func (l *ClockLine) Sever() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.conns {
		close(c.severed)
		_ = c.Close() // fails if the client has closed it
	}
	l.conns = nil
}

// Refuse rejects new connections. Open connections are not affected.
func (l *ClockLine) Refuse() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refused = true
}

// DelayReplies adds a latency of d to each round trip.
func (l *ClockLine) DelayReplies(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.delay = d
}

// Restore removes all faults. A reply that is already delayed keeps its latency.
func (l *ClockLine) Restore() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refused = false
	l.delay = 0
}

// A lineConn is a connection of a [ClockLine].
type lineConn struct {
	net.Conn
	line    *ClockLine
	severed chan struct{}
	asked   atomic.Bool // the next read begins a reply
}

func (c *lineConn) Write(b []byte) (int, error) {
	c.asked.Store(true)
	return c.Conn.Write(b)
}

// Read delays only the first part of a reply, because the number of parts depends on the machine's speed.
// Write has no delay: after a slow write, pgx would read in the background and stop the fake clock.
func (c *lineConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	first := c.asked.Swap(false)
	c.line.mu.Lock()
	delay := c.line.delay
	c.line.mu.Unlock()
	if err != nil || delay == 0 || !first {
		return n, err
	}
	select {
	case <-time.After(delay):
		return n, nil
	case <-c.severed:
		return 0, &net.OpError{Op: "read", Net: "tcp", Err: syscall.ECONNRESET}
	}
}
