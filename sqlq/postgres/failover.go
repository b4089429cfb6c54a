package postgres

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// resetInterval limits how often pools reconnect while the server stays read-only.
const resetInterval = time.Second

const (
	idleCheckInterval = 5 * time.Second // between checks of the idle connections
	idlePingTimeout   = 3 * time.Second
)

// failover resets the pools of a DB when one of their sessions turns out to be read-only. After a
// failover such a session stays connected to a standby, while a new one reaches the primary.
// It also closes idle connections that are dead or that another pool needs. A nil failover does
// nothing.
type failover struct {
	pings sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	pools   []*pgxpool.Pool
	last    time.Time // of the last reset
	checked time.Time // when idle connections were last pinged
	closed  bool
}

// watch adds pools to those that are reset.
func (f *failover) watch(pools ...*pgxpool.Pool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.pools = append(f.pools, pools...)
}

// hook makes every connection opened with config report its errors, including the errors of the
// application's own statements.
func (f *failover) hook(config *pgconn.Config) {
	next := config.OnPgError
	config.OnPgError = func(c *pgconn.PgConn, err *pgconn.PgError) bool {
		f.observe(err)
		return next(c, err)
	}
}

// onRejection calls do whenever a limit of the server rejects a connection that is opened with config.
func onRejection(config *pgconn.Config, do func()) {
	next := config.OnPgError
	config.OnPgError = func(c *pgconn.PgConn, err *pgconn.PgError) bool {
		if sqlState(err) == codeTooManyConns && isFatal(err) {
			do()
		}
		return next(c, err)
	}
}

// observe resets the pools if err comes from a read-only session.
func (f *failover) observe(err error) {
	if err != nil && isReadOnly(err) {
		f.reset()
	}
}

// inspect resets the pools if the server has announced that the session is read-only, as version 14
// and later do. An idle consumer writes nothing, so it would never get an error.
func (f *failover) inspect(c *pgx.Conn) {
	status := c.PgConn().ParameterStatus
	if status("in_hot_standby") == "on" || status("default_transaction_read_only") == "on" {
		f.reset()
	}
}

// reset closes idle connections now, and the others when they are released.
func (f *failover) reset() {
	if f == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.last) < resetInterval {
		return
	}
	f.last = time.Now()
	for _, p := range f.pools {
		p.Reset()
	}
}

// shrink closes half of each fixed pool's idle connections. At the server's connection limit, they would
// keep the other pool from opening any. The rest remain for acks and lease renewals.
func (f *failover) shrink() {
	f.mu.Lock()
	pools := f.pools
	f.mu.Unlock()
	for _, p := range pools {
		for i, c := range p.AcquireAllIdle(context.Background()) {
			if i%2 == 1 {
				closeConn(c.Conn())
			}
			c.Release()
		}
	}
}

// checkIfTimedOut pings all idle connections in the background if the call under ctx has timed out.
// If their server has vanished, each of them would otherwise cost another call its whole timeout.
func (f *failover) checkIfTimedOut(ctx context.Context) {
	if f == nil || !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed || time.Since(f.checked) < idleCheckInterval {
		return
	}
	f.checked = time.Now()
	for _, p := range f.pools {
		f.pings.Go(func() { pingIdle(ctx, p) })
	}
}

// pingIdle closes the idle connections of p that do not respond. It uses only the values of ctx, which
// the hooks of a wrapped pool may require.
func pingIdle(ctx context.Context, p *pgxpool.Pool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), idlePingTimeout)
	defer cancel()
	var pings sync.WaitGroup
	for _, c := range p.AcquireAllIdle(ctx) {
		pings.Go(func() {
			defer c.Release()
			if c.Ping(ctx) != nil {
				closeConn(c.Hijack()) // the pool would keep its slot while it waits for the server
			}
		})
	}
	pings.Wait()
}

func (f *failover) close() {
	f.mu.Lock()
	f.closed = true
	f.mu.Unlock()
	f.pings.Wait()
}
