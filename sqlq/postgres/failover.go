package postgres

import (
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// resetInterval limits how often pools reconnect while the server stays read-only.
const resetInterval = time.Second

// failover resets the pools of a DB when one of their sessions turns out to be read-only. After a
// failover such a session stays connected to a standby, while a new one reaches the primary.
// A nil failover does nothing.
type failover struct {
	mu    sync.Mutex // guards the fields below
	pools []*pgxpool.Pool
	last  time.Time // of the last reset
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
