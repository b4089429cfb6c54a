package mysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq/engine"
)

// discardInterval limits how often pools reconnect while the server stays read-only.
const discardInterval = time.Second

// isReadOnly reports whether err comes from a read-only server or session.
func isReadOnly(err error) bool {
	if err == nil {
		return false
	}
	n := errorNumber(err)
	return n == erReadOnly || n == erReadOnlyMode || n == erReadOnlyTx || n == erEngineReadOnly
}

// failover discards the idle connections of a DB when one of its sessions turns out to be
// read-only. After a failover such a session stays connected to a replica, while a new one reaches
// the primary.
type failover struct {
	mu     sync.Mutex // guards the fields below
	pools  []*sql.DB
	timer  *time.Timer // of the second pass; nil if none is pending
	closed bool
}

// watch adds a pool to those whose connections are discarded.
func (f *failover) watch(p *sql.DB) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.pools = append(f.pools, p)
}

// observe discards idle connections if err comes from a read-only session.
func (f *failover) observe(err error) {
	if isReadOnly(err) {
		f.reset()
	}
}

// reset discards idle connections. A second pass catches connections that were in use, such as that
// of a caller's transaction in a wrapped pool.
func (f *failover) reset() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.timer != nil || f.closed {
		return
	}
	f.discardIdle()
	f.timer = time.AfterFunc(discardInterval, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.timer = nil
		if !f.closed {
			f.discardIdle()
		}
	})
}

func (f *failover) discardIdle() {
	// Taking a connection blocks only if another goroutine took the idle one first.
	ctx, cancel := context.WithTimeout(context.Background(), 250*time.Millisecond)
	defer cancel()
	for _, p := range f.pools {
		for n := p.Stats().Idle; n > 0 && p.Stats().Idle > 0; n-- {
			c, err := p.Conn(ctx)
			if err != nil {
				break
			}
			discard(c)
		}
	}
}

// discard closes a connection instead of returning it to its pool.
func discard(c *sql.Conn) { _ = c.Raw(func(any) error { return driver.ErrBadConn }) }

func (f *failover) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closed = true
	if f.timer != nil {
		f.timer.Stop()
	}
}

// keepsReadOnly reports whether the pool of c lacks rejectReadOnly. The driver does not expose its
// settings, so it tries a write in a read-only transaction. With rejectReadOnly the driver closes
// the connection, and c takes another.
func keepsReadOnly(ctx context.Context, c *conn, l *engine.Layout) (bool, error) {
	tx, err := c.c.BeginTx(ctx, &sql.TxOptions{ReadOnly: true})
	if err != nil {
		return false, err
	}
	_, err = tx.ExecContext(ctx, fmt.Sprintf("UPDATE %s SET %s = %[2]s WHERE 1 = 0", l.Ref(), l.Q(engine.RoleID)))
	_ = tx.Rollback() // it fails only on a closed connection
	if errors.Is(err, driver.ErrBadConn) {
		_ = c.c.Close()
		return false, c.connect(ctx)
	}
	return errorNumber(err) == erReadOnlyTx, nil
}
