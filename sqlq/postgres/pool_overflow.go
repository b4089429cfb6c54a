package postgres

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/internal/sqlcall"
)

const (
	// overflowAfter is how long an urgent call waits for an exhausted pool.
	overflowAfter = 100 * time.Millisecond
	// maxOverflow bounds the additional connections of a DB. With two, a write that waits for a lock
	// does not hold up the renewals of other queues.
	maxOverflow = 2
)

var overflowTask = outage.Task{
	Name:   "opening a connection in addition to the exhausted pool",
	Effect: "lease renewals wait for the pool, so jobs can run twice",
	Once:   true,
}

// overflow keeps leases alive while handlers hold every connection of a wrapped pool. Each additional
// connection has a pool of its own, because that applies all hooks as the wrapped pool does. A nil
// overflow does nothing.
type overflow struct {
	logger  *slog.Logger
	slots   chan struct{} // one token per additional connection
	check   outage.Check
	closing sync.WaitGroup
}

func newOverflow(logger *slog.Logger) *overflow {
	return &overflow{logger: logger, slots: make(chan struct{}, maxOverflow)}
}

// choose returns the pool for one call, which is the wrapped pool unless the call is urgent and would
// have to wait. Call done once the call has its connection; it may keep that for longer.
func (o *overflow) choose(ctx context.Context, wrapped *pgxpool.Pool) (_ *pgxpool.Pool, done func()) {
	for o != nil && sqlcall.IsUrgent(ctx) && ctx.Err() == nil && isExhausted(ctx, wrapped) {
		select {
		case o.slots <- struct{}{}:
			return o.open(ctx, wrapped)
		default:
		}
	}
	return wrapped, func() {}
}

// open implements choose for a caller that has a slot.
func (o *overflow) open(ctx context.Context, wrapped *pgxpool.Pool) (_ *pgxpool.Pool, done func()) {
	own, err := singlePool(ctx, wrapped.Config())
	if err == nil {
		err = pingBriefly(ctx, own)
	}
	o.check.Record(ctx, o.logger, overflowTask, err)
	done = func() {
		o.closing.Go(func() {
			if own != nil {
				own.Close() // waits for the release of the connection
			}
			<-o.slots
		})
	}
	if err != nil {
		return wrapped, done
	}
	return own, done
}

func (o *overflow) close() {
	if o != nil {
		o.closing.Wait()
	}
}

// isExhausted reports whether all connections of p stay in use for overflowAfter.
func isExhausted(ctx context.Context, p *pgxpool.Pool) bool {
	if stat := p.Stat(); stat.AcquiredConns() < stat.MaxConns() {
		return false
	}
	brief, cancel := context.WithTimeout(ctx, overflowAfter)
	defer cancel()
	err := p.AcquireFunc(brief, func(*pgxpool.Conn) error { return nil })
	return err != nil && brief.Err() != nil
}

// pingBriefly checks that p works, and leaves half of the caller's time for the wrapped pool. A pooler
// that is full accepts the login, and holds back the first query.
func pingBriefly(ctx context.Context, p *pgxpool.Pool) error {
	limit := idlePingTimeout
	if end, ok := ctx.Deadline(); ok {
		limit = time.Until(end) / 2
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return p.Ping(ctx)
}

// singlePool returns a pool of one connection with the settings of config, which it modifies.
func singlePool(ctx context.Context, config *pgxpool.Config) (*pgxpool.Pool, error) {
	if options := config.New2Options; options != nil {
		options.MaxConns = 1
		options.MinConns = new(int32)
		options.MinIdleConns = new(int32)
		return pgxpool.New2(ctx, config.ConnString(), *options)
	}
	config.MaxConns = 1
	config.MinConns = 0
	config.MinIdleConns = 0
	return pgxpool.NewWithConfig(ctx, config)
}
