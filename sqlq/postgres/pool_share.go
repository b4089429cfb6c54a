package postgres

import (
	linked "container/list"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle/sqlq/internal/connlimit"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file keeps pools of the default size within their shares of the server's connections. A pgxpool cannot be
// resized, so callers wait before they acquire: those of settle's pool in its line, and the application's at a gate.

// shareServer sets up the configurations of both pools, which must not exist yet. A pool with a minimum size connects
// as soon as it exists, so connections wait for a call of start, after d is complete.
func (d *DB) shareServer(own, app *pgxpool.Config, logger *slog.Logger) (start func()) {
	d.server = connlimit.NewServer(func(ctx context.Context) (capacity connlimit.Capacity, err error) {
		err = d.pool.AcquireFunc(ctx, func(c *pgxpool.Conn) error {
			capacity, err = countFree(ctx, c.Conn())
			return err
		})
		return capacity, err
	}, logger)
	d.share = d.addShare(own, &d.pool, &d.db.Room, connlimit.Pool{
		Name:   "settle",
		Waited: func() time.Duration { return d.line.Waited() },
		Resized: func() {
			closeIdle(d.pool, established(d.pool.Stat())-d.share.Size())
			d.line.Resized()
		},
	})
	g := &gate{pool: &d.appPool, first: make(chan struct{}, 1), changed: make(chan struct{}, 1)}
	g.share = d.addShare(app, &d.appPool, &d.room, connlimit.Pool{Name: "application", Waited: g.waited, Resized: g.resized})
	app.ConnConfig.Tracer = g
	started := make(chan struct{})
	own.BeforeConnect = func(ctx context.Context, _ *pgx.ConnConfig) error {
		<-started
		failure, _ := ctx.Value(failureKey{}).(error) // the gate has just tried
		return failure
	}
	app.BeforeConnect = own.BeforeConnect
	return func() { close(started) }
}

// addShare completes p, and makes the connections of config report to its new share. pool and room are set before
// the first connects.
func (d *DB) addShare(config *pgxpool.Config, pool **pgxpool.Pool, room **database.Room, p connlimit.Pool) *connlimit.Share {
	p.Most = int(config.MaxConns)
	p.Open = func() int { return established((*pool).Stat()) }
	p.Least = func() int { return database.Needed(*room) }
	share := d.server.Add(p)
	setUp := config.AfterConnect
	config.AfterConnect = func(ctx context.Context, c *pgx.Conn) error {
		err := setUp(ctx, c)
		if err == nil {
			share.Connected(ctx, func(ctx context.Context) (connlimit.Capacity, error) { return countFree(ctx, c) })
		}
		return err
	}
	onRejection(&config.ConnConfig.Config, share.Rejected)
	return share
}

func established(stat *pgxpool.Stat) int { return int(stat.TotalConns() - stat.ConstructingConns()) }

// closeIdle closes up to n idle connections of a pool.
func closeIdle(p *pgxpool.Pool, n int) {
	if n <= 0 {
		return
	}
	for i, c := range p.AcquireAllIdle(context.Background()) {
		if i < n {
			closeConn(c.Hijack())
		}
		c.Release()
	}
}

// countFree implements [connlimit.Count]. Behind a pooler, the limits apply to the pooler's connections instead.
func countFree(ctx context.Context, c *pgx.Conn) (connlimit.Capacity, error) {
	var backend uint32
	var server, role, db struct{ limit, used int }
	err := c.QueryRow(ctx, `SELECT pg_backend_pid(),
			current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
				- coalesce(current_setting('reserved_connections', true)::int, 0), count(*),
			coalesce((SELECT rolconnlimit FROM pg_roles WHERE rolname = session_user), -1), count(*) FILTER (WHERE usename = session_user),
			coalesce((SELECT datconnlimit FROM pg_database WHERE datname = current_database()), -1), count(*) FILTER (WHERE datname = current_database())
		FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL`, pgx.QueryExecModeSimpleProtocol).
		Scan(&backend, &server.limit, &server.used, &role.limit, &role.used, &db.limit, &db.used)
	capacity := connlimit.Unlimited
	if err != nil || backend != c.PgConn().PID() {
		return capacity, err
	}
	for _, of := range []struct{ limit, used int }{server, role, db} {
		if of.limit >= 0 {
			capacity = capacity.Within(of.limit, of.used)
		}
	}
	return capacity, nil
}

// gate admits the callers of the application's pool. It is the pool's tracer, which is the only hook that runs before an
// acquire. It ignores any other pool, which may have a copy of the configuration.
type gate struct {
	pool    **pgxpool.Pool
	share   *connlimit.Share
	first   chan struct{} // holds a token while a caller is at the head of the queue
	changed chan struct{} // wakes that caller
	passing atomic.Int32  // admitted callers that have no connection yet

	mu      sync.Mutex  // guards callers
	callers linked.List // when each running acquire began, oldest first
}

type (
	openingKey struct{} // marks the gate's own acquire
	failureKey struct{} // has the error of that acquire
	callerKey  struct{} // has the element of gate.callers
)

// gatePoll is how often the first waiter checks the pool. A release is traced just before it takes effect, and a hijack
// is not traced at all.
const gatePoll = 2 * time.Millisecond

func (g *gate) guards(ctx context.Context, pool *pgxpool.Pool) bool {
	return pool == *g.pool && ctx.Value(openingKey{}) == nil
}

// TraceAcquireStart implements pgxpool.AcquireTracer. If the caller needs a new connection, it opens one first, because the
// pool would pass a rejection on to the caller.
func (g *gate) TraceAcquireStart(ctx context.Context, pool *pgxpool.Pool, _ pgxpool.TraceAcquireStartData) context.Context {
	if !g.guards(ctx, pool) {
		return ctx
	}
	began := time.Now()
	g.mu.Lock()
	ctx = context.WithValue(ctx, callerKey{}, g.callers.PushBack(began))
	g.mu.Unlock()
	for ; g.admit(ctx); g.leave() {
		c, err := pool.Acquire(context.WithValue(ctx, openingKey{}, true))
		if err == nil {
			c.Release()
			break
		}
		if !hasCode(err, codeTooManyConns) || !g.share.Retries(ctx, began) {
			return context.WithValue(ctx, failureKey{}, err)
		}
	}
	return ctx
}

// admit waits for the caller's turn or the end of ctx, and counts the caller as passing. It reports whether the caller
// needs a new connection.
func (g *gate) admit(ctx context.Context) (mustOpen bool) {
	select {
	case g.first <- struct{}{}:
		defer func() { <-g.first }()
	case <-ctx.Done():
	}
	for {
		passing, size := int(g.passing.Load()), g.share.Size()
		stat := (*g.pool).Stat()
		// A pool that has all its connections opens none, so its callers can wait in the pool itself.
		isComplete := min(size, established(stat)) == int(stat.MaxConns())
		if isComplete || passing+int(stat.AcquiredConns()) < size || ctx.Err() != nil {
			return g.passing.Add(1) > stat.IdleConns() && !isComplete
		}
		select {
		case <-g.changed:
		case <-time.After(gatePoll):
		}
	}
}

// resized closes the idle connections beyond the pool's size. It passes like a caller, so that it takes none that
// an admitted caller expects.
func (g *gate) resized() {
	ctx, cancel := context.WithTimeout(context.WithValue(context.Background(), openingKey{}, true), time.Second)
	defer cancel()
	for closed := true; closed; g.leave() {
		closed = false
		if passing, stat := g.passing.Add(1), (*g.pool).Stat(); passing <= stat.IdleConns() && established(stat) > g.share.Size() {
			if c, err := (*g.pool).Acquire(ctx); err == nil { // the next count tries again
				closeConn(c.Hijack())
				closed = true
			}
		}
	}
}

func (g *gate) leave() {
	g.passing.Add(-1)
	g.signal()
}

func (g *gate) signal() {
	select {
	case g.changed <- struct{}{}:
	default:
	}
}

// TraceAcquireEnd implements pgxpool.AcquireTracer.
func (g *gate) TraceAcquireEnd(ctx context.Context, pool *pgxpool.Pool, _ pgxpool.TraceAcquireEndData) {
	if g.guards(ctx, pool) {
		g.leave()
		g.mu.Lock()
		defer g.mu.Unlock()
		g.callers.Remove(ctx.Value(callerKey{}).(*linked.Element))
	}
}

// waited returns the age of the oldest running acquire, or 0.
func (g *gate) waited() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	if oldest := g.callers.Front(); oldest != nil {
		return time.Since(oldest.Value.(time.Time))
	}
	return 0
}

// TraceRelease implements pgxpool.ReleaseTracer.
func (g *gate) TraceRelease(*pgxpool.Pool, pgxpool.TraceReleaseData) { g.signal() }

// TraceQueryStart implements pgx.QueryTracer, which every tracer must.
func (*gate) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	return ctx
}

// TraceQueryEnd implements pgx.QueryTracer.
func (*gate) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}
