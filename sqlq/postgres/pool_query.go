package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Query implements driver.Execer. A poll gets the planner settings of a claim, because the server keeps its
// plan while the table grows. On a connection that is not tuned, the settings precede the query in one
// pipeline. That is one implicit transaction, so they end with the query.
func (p *pool) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	c, err := p.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer p.failover.checkIfTimedOut(ctx)
	settings := plannerSteps(ctx, c.Conn.Conn(), nil)
	r := &pooledRows{conn: c}
	if len(settings) == 0 {
		if hook.IsSQLOnce(ctx) && c.Conn.Conn().Config().DefaultQueryExecMode != pgx.QueryExecModeSimpleProtocol {
			args = append([]any{pgx.QueryExecModeExec}, args...)
		}
		r.Rows, err = c.Query(ctx, sql, args...)
	} else {
		var b pgx.Batch
		queueSteps(&b, settings)
		b.Queue(sql, args...)
		r.results = c.SendBatch(ctx, &b)
		if _, err = r.results.Exec(); err == nil {
			r.Rows, err = r.results.Query()
		}
	}
	if err != nil {
		r.release(false)
		return nil, err
	}
	return r, nil
}

// pooledRows holds a connection until its last row, or until Close.
type pooledRows struct {
	rows
	conn    pooledConn
	results pgx.BatchResults // nil unless settings precede the query
}

func (r *pooledRows) Next() bool {
	if r.Rows.Next() {
		return true
	}
	r.release(r.Err() == nil)
	return false
}

func (r *pooledRows) Close() error {
	r.Rows.Close()
	r.release(r.Err() == nil)
	return r.Err()
}

func (r *pooledRows) release(succeeded bool) {
	if r.results != nil {
		_ = r.results.Close() // after the last result, only the connection can fail, and the pool then drops it
		r.results = nil
	}
	r.conn.release(succeeded)
}
