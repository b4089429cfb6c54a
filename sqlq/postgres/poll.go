package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/engine"
)

// poll runs a query with the planner settings of a claim, because the server keeps its plan while the
// table grows. On a connection that is not tuned, the settings precede the query in one pipeline. That is
// one implicit transaction, so they end with the query.
func (p *pool) poll(ctx context.Context, sql string, args []any) (engine.Rows, error) {
	c, err := p.acquire(ctx)
	if err != nil {
		return nil, err
	}
	settings := plannerSteps(c.Conn(), []engine.Step{{Walk: true}})
	if len(settings) == 0 {
		found, err := c.Query(ctx, sql, args...)
		if err != nil {
			c.Release()
			return nil, err
		}
		return pollRows{rows: rows{found}, release: c.Release}, nil
	}
	var b pgx.Batch
	queueSteps(&b, settings)
	b.Queue(sql, args...)
	results := c.SendBatch(ctx, &b)
	release := func() {
		_ = results.Close() // after the last result, only the connection can fail, and the pool then drops it
		c.Release()
	}
	if _, err := results.Exec(); err != nil {
		release()
		return nil, err
	}
	found, err := results.Query()
	if err != nil {
		release()
		return nil, err
	}
	return pollRows{rows: rows{found}, release: release}, nil
}

// pollRows holds a connection until Close.
type pollRows struct {
	rows
	release func()
}

func (r pollRows) Close() error {
	defer r.release()
	return r.rows.Close()
}
