package mysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/connlimit"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file keeps pools of the default size within their shares of the server's connections.

// poolShare sizes one pool. A nil poolShare stands for a pool with an explicit size.
type poolShare struct {
	*connlimit.Share
	db     *sql.DB
	owner  *engine.Database
	forApp bool // its callers must not see a rejected connection; settle's own calls retry
	open   atomic.Int64

	// Only the periodic checks of connlimit use these; see [poolShare.waited].
	served    int64     // the WaitCount of db when it last had no waiting caller
	exhausted time.Time // since when callers may have been waiting, or zero

	mu      sync.Mutex // guards applied
	applied int        // the size that db was last given
}

func newPoolShare(server *connlimit.Server, db *sql.DB, owner *engine.Database, forApp bool) *poolShare {
	p := &poolShare{db: db, owner: owner, forApp: forApp, applied: defaultMaxConns}
	name := "settle"
	if forApp {
		name = "application"
	}
	p.Share = server.Add(connlimit.Pool{
		Name: name, Most: defaultMaxConns, Resized: p.apply, Waited: p.waited,
		Least: func() int { return database.Needed(owner.Room) },
		Grown: p.serveWaiters,
		Open:  func() int { return int(p.open.Load()) },
	})
	return p
}

// most returns the size of db while the server has room.
func (p *poolShare) most(db *sql.DB) int {
	if p != nil && p.setsSize() {
		return defaultMaxConns
	}
	return db.Stats().MaxOpenConnections
}

// setsSize reports false once the application has called SetMaxOpenConns itself.
func (p *poolShare) setsSize() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.db.Stats().MaxOpenConnections == p.applied
}

func (p *poolShare) apply() {
	defer database.Line(p.owner).Resized()
	p.mu.Lock()
	defer p.mu.Unlock()
	if size := p.Size(); size != p.applied && p.db.Stats().MaxOpenConnections == p.applied {
		p.applied = size
		p.db.SetMaxOpenConns(size)
		p.db.SetMaxIdleConns(size)
	}
}

// waited returns for how long callers have been waiting. settle's own calls wait in the pool's line, but the
// application's wait in database/sql, which reports only how many waits have begun. Those callers count as waiting
// until a check finds an idle connection, so the pool may grow by one more than they need.
func (p *poolShare) waited() time.Duration {
	stats := p.db.Stats()
	switch {
	case stats.Idle > 0 || stats.InUse == 0:
		p.served, p.exhausted = stats.WaitCount, time.Time{}
	case stats.WaitCount > p.served && p.exhausted.IsZero():
		p.exhausted = time.Now()
	}
	if !p.setsSize() {
		return 0
	}
	longest := database.Line(p.owner).Waited()
	if p.forApp && !p.exhausted.IsZero() {
		longest = max(longest, time.Since(p.exhausted))
	}
	return longest
}

// serveWaiters opens connections while all are in use and the pool may have more. database/sql does not serve its waiting
// callers when the size is raised, but it passes them a connection that is returned.
func (p *poolShare) serveWaiters(ctx context.Context) {
	for {
		stats := p.db.Stats()
		if stats.Idle > 0 || stats.WaitCount == p.served || stats.InUse == 0 || stats.InUse >= stats.MaxOpenConnections {
			return
		}
		c, err := p.db.Conn(ctx)
		if err != nil || c.Close() != nil { // the next count tries again
			return
		}
	}
}

// connect calls open. If the server rejects the connection, a caller of the application's pool waits for another.
func (p *poolShare) connect(ctx context.Context, open func(context.Context) (*driverConn, error)) (*driverConn, error) {
	for began := time.Now(); ; {
		c, err := open(ctx)
		switch {
		case p == nil:
			return c, err
		case err == nil:
			p.Connected(ctx, func(ctx context.Context) (connlimit.Capacity, error) { return countFree(ctx, c.nativeConn) })
			p.open.Add(1)
			c.closed = sync.OnceFunc(func() { p.open.Add(-1) })
			return c, nil
		case !isConnectionLimit(err):
			return nil, err
		}
		p.Rejected()
		switch stats := p.db.Stats(); {
		case !p.forApp, !p.setsSize():
			return nil, err
		case stats.OpenConnections > stats.MaxOpenConnections: // database/sql asks again, and finds the pool full
			return nil, errors.Join(err, driver.ErrBadConn)
		case !p.Retries(ctx, began):
			return nil, err
		}
	}
}

// recount implements [connlimit.Count] with a connection of settle's pool.
func (d *DB) recount(ctx context.Context) (capacity connlimit.Capacity, err error) {
	c, err := d.killer.pool.Conn(ctx)
	if err != nil {
		return capacity, err
	}
	defer c.Close()
	err = c.Raw(func(conn any) error {
		capacity, err = countFree(ctx, conn.(driver.QueryerContext))
		return err
	})
	return capacity, err
}

// countFree implements [connlimit.Count].
func countFree(ctx context.Context, c driver.QueryerContext) (connlimit.Capacity, error) {
	var limit, accountLimit, all, own sql.NullInt64
	err := scanRow(ctx, c, "SELECT @@max_connections, @@max_user_connections", &limit, &accountLimit)
	if err == nil {
		err = scanRow(ctx, c, "SHOW GLOBAL STATUS LIKE 'Threads_connected'", new(sql.NullString), &all)
	}
	capacity := connlimit.Unlimited.Within(int(limit.Int64), int(all.Int64))
	if err == nil && accountLimit.Int64 > 0 {
		// USER() is name@host, and only the name can contain another @.
		err = scanRow(ctx, c, `SELECT COUNT(*) FROM information_schema.PROCESSLIST
			WHERE USER = LEFT(USER(), CHAR_LENGTH(USER()) - LOCATE('@', REVERSE(USER())))`, &own)
		capacity = capacity.Within(int(accountLimit.Int64), int(own.Int64))
	}
	return capacity, err
}

// scanRow reads the first row of a query on a connection that database/sql does not manage.
func scanRow(ctx context.Context, c driver.QueryerContext, query string, into ...sql.Scanner) error {
	rows, err := c.QueryContext(ctx, query, nil)
	if err != nil {
		return err
	}
	values := make([]driver.Value, len(rows.Columns()))
	if err = rows.Next(values); err == nil && len(values) != len(into) {
		err = fmt.Errorf("the server returned %d columns instead of %d", len(values), len(into))
	}
	for i := 0; err == nil && i < len(into); i++ {
		err = into[i].Scan(values[i])
	}
	return errors.Join(err, rows.Close())
}
