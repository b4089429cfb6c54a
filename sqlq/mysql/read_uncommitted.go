package mysql

import (
	"context"
	"errors"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// ReadUncommitted runs queries that also see the changes of open transactions, and lock nothing.
func (p *pool) ReadUncommitted(ctx context.Context, steps []driver.Step) error {
	c, err := p.take(ctx)
	if err != nil {
		return err
	}
	err = c.finish(ctx, []string{"SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED", start}, steps, nil)
	return errors.Join(err, c.close(err == nil))
}
