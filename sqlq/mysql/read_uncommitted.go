package mysql

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// fullPoolWait is how long ReadUncommitted waits if all connections are in use. Its caller holds one of them,
// which may be the only one.
const fullPoolWait = 10 * time.Millisecond

// ReadUncommitted runs queries that also see the changes of open transactions, and lock nothing.
func (p *pool) ReadUncommitted(ctx context.Context, steps []driver.Step) error {
	taking := ctx
	if stats := p.db.Stats(); stats.MaxOpenConnections > 0 && stats.InUse >= stats.MaxOpenConnections {
		var cancel context.CancelFunc
		taking, cancel = context.WithTimeout(ctx, fullPoolWait)
		defer cancel()
	}
	c, err := p.take(taking)
	if err != nil {
		return err
	}
	err = c.finish(ctx, []string{"SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED", start}, steps, nil)
	return errors.Join(err, c.close(err == nil))
}
