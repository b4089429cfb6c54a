package mysql

import (
	"context"
	"errors"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file sends a wrapped pool's writes of one statement without a transaction, which would cost five more
// round trips. Such a write needs no idle limit, because the server commits it without hearing from the client.

// Autocommit implements schema.Autocommitter. The pools of Open keep their transactions.
func (dialect) Autocommit(db driver.DB) driver.DB {
	if p, ok := db.(*pool); ok && p.wrapped {
		return autocommitPool{p}
	}
	return db
}

// HasInsertTriggers implements schema.Autocommitter.
func (dialect) HasInsertTriggers(ctx context.Context, db driver.Execer, l *schema.Layout) (found bool, err error) {
	err = eachTrigger(ctx, db, l, l.Name, func(_, event string) { found = found || event == "INSERT" })
	return found, err
}

// LocksOnlyByID implements schema.Autocommitter. At REPEATABLE READ, a search in any other unique index can
// also lock the gap before its entry.
func (dialect) LocksOnlyByID(l *schema.Layout) bool {
	return l.Column(schema.RoleID).Index == "PRIMARY"
}

// autocommitPool is a wrapped pool that begins a transaction only if a batch or its session needs one.
type autocommitPool struct{ *pool }

func (p autocommitPool) Batch(ctx context.Context, steps []driver.Step) error {
	if !isOneWrite(steps) {
		return p.pool.Batch(ctx, steps)
	}
	c, err := p.take(ctx)
	if err != nil {
		return err
	}
	sent, err := c.autocommit(ctx, steps)
	if !sent && err == nil {
		err = c.transactLimited(ctx, steps)
	}
	return errors.Join(err, c.close(err == nil))
}

// isOneWrite reports whether steps have one statement, apart from a query for the ids that it generates.
func isOneWrite(steps []driver.Step) bool {
	if len(steps) == 2 && steps[1].SQL == selectSetIDs {
		steps = steps[:1]
	}
	return len(steps) == 1 && len(templateOf(steps[0].SQL).ends) == 1
}

// autocommit runs a write without a transaction, unless the session would not commit it.
func (c *conn) autocommit(ctx context.Context, write []driver.Step) (sent bool, err error) {
	err = c.call(ctx, func() error { // each try has another session
		if sent = !c.noAutocommit; !sent {
			return nil
		}
		return runEach(ctx, c.sender(), nil, write)
	})
	at, _ := errors.AsType[*driver.StepError](err)
	switch {
	case !sent:
		return false, err
	case at != nil && at.Index > 0: // the write has succeeded, so no caller may repeat it
		return true, driver.Unsure(err)
	case err != nil:
		return true, commitError(err)
	}
	if status, known := c.status(); known && !status.commitsEachStatement() { // the earlier status was out of date
		return true, driver.Unsure(errOpenTx)
	}
	return true, nil
}
