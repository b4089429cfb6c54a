package postgres

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
)

const (
	// overflowAfter is how long a call waits only for an exhausted pool.
	overflowAfter = 100 * time.Millisecond
	// maxOverflow bounds the additional connections of a DB. With two, a write that waits for a lock
	// does not hold up the renewals of other queues.
	maxOverflow = 2
	// overflowIdle is how long an additional connection stays open without use.
	overflowIdle = 3 * time.Second
)

var overflowTask = outage.Task{
	Name:   "opening a connection in addition to the exhausted pool",
	Effect: "lease renewals wait for the pool, so jobs can run twice",
	Once:   true,
}

// overflow keeps leases alive while handlers hold every connection of a wrapped pool. The additional
// connections have a pool of their own, because that applies all hooks as the wrapped pool does. A nil
// overflow has no connections.
type overflow struct {
	logger   *slog.Logger
	failover *failover
	check    outage.Check

	mu     sync.Mutex    // guards the fields below
	pool   *pgxpool.Pool // nil until its first use
	closed bool
}

func (o *overflow) size() int {
	if o == nil {
		return 0
	}
	return maxOverflow
}

// acquire takes a connection of the wrapped pool. While that is exhausted, a call of the class
// admission.Lease also waits for an additional connection, and takes the first that it gets.
func (o *overflow) acquire(ctx context.Context, wrapped *pgxpool.Pool) (*pgxpool.Conn, error) {
	if o == nil || admission.CallOf(ctx).Class != admission.Lease {
		return wrapped.Acquire(ctx)
	}
	waiting, stop := context.WithCancel(ctx)
	defer stop()
	additional := make(chan *pgxpool.Conn, 1)
	timer := time.AfterFunc(overflowAfter, func() {
		c := o.acquireIfExhausted(waiting, wrapped)
		if c != nil {
			stop()
		}
		additional <- c
	})
	c, err := wrapped.Acquire(waiting)
	if timer.Stop() {
		return c, err
	}
	stop()
	switch other := <-additional; {
	case other == nil:
	case err != nil:
		return other, nil
	default:
		other.Release()
	}
	return c, err
}

// acquireIfExhausted returns an additional connection once the wrapped pool is exhausted. It returns nil
// if that fails, or if ctx ends first.
func (o *overflow) acquireIfExhausted(ctx context.Context, wrapped *pgxpool.Pool) *pgxpool.Conn {
	for stat := wrapped.Stat(); stat.AcquiredConns() < stat.MaxConns(); stat = wrapped.Stat() {
		if !ctxtime.Sleep(ctx, overflowAfter) {
			return nil
		}
	}
	var c *pgxpool.Conn
	pool, err := o.open(wrapped)
	if err == nil {
		c, err = pool.Acquire(ctx)
	}
	o.check.Record(ctx, o.logger, overflowTask, err)
	return c
}

// open returns the pool of the additional connections.
func (o *overflow) open(wrapped *pgxpool.Pool) (_ *pgxpool.Pool, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.closed:
		return nil, errOverflowClosed
	case o.pool != nil:
		return o.pool, nil
	}
	if o.pool, err = newOverflowPool(wrapped.Config()); err == nil {
		o.failover.watch(o.pool)
	}
	return o.pool, err
}

var errOverflowClosed = errors.New("closed pool")

func (o *overflow) close() {
	if o == nil {
		return
	}
	o.mu.Lock()
	o.closed = true
	pool := o.pool
	o.mu.Unlock()
	if pool != nil {
		pool.Close()
	}
}

// newOverflowPool returns a small pool with the settings of config, which it modifies.
func newOverflowPool(config *pgxpool.Config) (*pgxpool.Pool, error) {
	if options := config.New2Options; options != nil {
		options.MaxConns = maxOverflow
		options.MinConns = new(int32)
		options.MinIdleConns = new(int32)
		options.MaxConnIdleTime = new(overflowIdle)
		options.HealthCheckPeriod = time.Second
		options.AfterConnect = pingAfter(options.AfterConnect)
		return pgxpool.New2(context.Background(), config.ConnString(), *options)
	}
	config.MaxConns = maxOverflow
	config.MinConns = 0
	config.MinIdleConns = 0
	config.MaxConnIdleTime = overflowIdle
	config.HealthCheckPeriod = time.Second
	config.AfterConnect = pingAfter(config.AfterConnect)
	return pgxpool.NewWithConfig(context.Background(), config)
}

// pingAfter adds a ping to an AfterConnect hook, which may be nil. A pooler that is full accepts the login,
// and holds back the first query.
func pingAfter(hook func(context.Context, *pgx.Conn) error) func(context.Context, *pgx.Conn) error {
	return func(ctx context.Context, c *pgx.Conn) error {
		if hook != nil {
			if err := hook(ctx, c); err != nil {
				return err
			}
		}
		ctx, cancel := context.WithTimeout(ctx, defaultConnectTimeout)
		defer cancel()
		return c.Ping(ctx)
	}
}
