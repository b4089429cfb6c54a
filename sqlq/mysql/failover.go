package mysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

const (
	discardInterval = time.Second           // limits how often pools reconnect while the server stays read-only
	returnInterval  = 20 * time.Millisecond // between checks for connections that were in use
)

const (
	idleCheckInterval = 5 * time.Second // between checks of the idle connections
	idlePingTimeout   = 3 * time.Second
)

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
// the primary. It also closes idle connections that are dead or that another pool needs.
type failover struct {
	pings sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	pools   []*sql.DB
	timer   *time.Timer // of the next pass; nil if none is pending
	checked time.Time   // when idle connections were last pinged
	closed  bool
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

// reset discards idle connections. Later passes catch connections that were in use, such as that of a
// caller's transaction in a wrapped pool.
func (f *failover) reset() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.timer != nil || f.closed {
		return
	}
	f.discardIdle()
	inUse := make(map[*sql.DB]int)
	for _, p := range f.pools {
		inUse[p] = p.Stats().InUse
	}
	f.discardReturned(inUse, time.Now().Add(discardInterval))
}

// discardReturned discards up to inUse connections of each pool as they become idle, because a caller
// may soon take them again. At end, it discards all idle connections. The caller holds mu.
func (f *failover) discardReturned(inUse map[*sql.DB]int, end time.Time) {
	f.timer = time.AfterFunc(returnInterval, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.timer = nil
		if f.closed {
			return
		}
		if !time.Now().Before(end) {
			f.discardIdle()
			return
		}
		for p, n := range inUse {
			for _, c := range takeIdle(p, n) {
				discard(c)
				inUse[p]--
			}
		}
		f.discardReturned(inUse, end)
	})
}

func (f *failover) discardIdle() {
	for _, p := range f.pools {
		for _, c := range takeIdle(p, p.Stats().Idle) {
			discard(c)
		}
	}
}

// takeIdle takes up to n idle connections from a pool.
func takeIdle(p *sql.DB, n int) (idle []*sql.Conn) {
	// Taking a connection blocks only if another goroutine took the idle one first.
	ctx, cancel := context.WithTimeout(context.Background(), 250*time.Millisecond)
	defer cancel()
	for len(idle) < n && p.Stats().Idle > 0 {
		c, err := p.Conn(ctx)
		if err != nil {
			break
		}
		idle = append(idle, c)
	}
	return idle
}

// shrink closes half of each fixed pool's idle connections. At the server's connection limit, they would
// keep the other pool from opening any. The rest remain for acks and lease renewals.
func (f *failover) shrink() {
	if !f.mu.TryLock() { // takeIdle itself may be connecting
		return
	}
	defer f.mu.Unlock()
	for _, p := range f.pools {
		for _, c := range takeIdle(p, p.Stats().Idle/2) {
			discard(c)
		}
	}
}

// checkIfTimedOut pings all idle connections in the background if the call under ctx has timed out.
// If their server has vanished, each of them would otherwise cost another call its whole timeout.
func (f *failover) checkIfTimedOut(ctx context.Context) {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed || time.Since(f.checked) < idleCheckInterval {
		return
	}
	f.checked = time.Now()
	for _, p := range f.pools {
		f.pings.Go(func() { pingIdle(p) })
	}
}

// pingIdle closes the idle connections of p that do not respond.
func pingIdle(p *sql.DB) {
	ctx, cancel := context.WithTimeout(context.Background(), idlePingTimeout)
	defer cancel()
	var pings sync.WaitGroup
	for _, c := range takeIdle(p, p.Stats().Idle) {
		pings.Go(func() {
			if c.PingContext(ctx) != nil {
				discard(c)
			}
			_ = c.Close()
		})
	}
	pings.Wait()
}

// discard closes a connection instead of returning it to its pool.
func discard(c *sql.Conn) { _ = c.Raw(func(any) error { return driver.ErrBadConn }) }

func (f *failover) close() {
	defer f.pings.Wait()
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
func keepsReadOnly(ctx context.Context, c *conn, l *schema.Layout) (bool, error) {
	tx, err := c.c.BeginTx(ctx, &sql.TxOptions{ReadOnly: true})
	if err != nil {
		return false, err
	}
	_, err = tx.ExecContext(ctx, fmt.Sprintf("UPDATE %s SET %s = %[2]s WHERE 1 = 0", l.Ref(), l.Q(schema.RoleID)))
	_ = tx.Rollback() // it fails only on a closed connection
	if errors.Is(err, driver.ErrBadConn) {
		_ = c.c.Close()
		return false, c.connect(ctx)
	}
	return errorNumber(err) == erReadOnlyTx, nil
}
