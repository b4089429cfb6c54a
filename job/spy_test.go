package job_test

import (
	"context"

	"github.com/settlemq/settle/sqlq/engine"
)

// spyDB shows a pool's queries and batches to a function before it runs them. A batch is one
// transaction.
type spyDB struct {
	engine.DB
	see func(statements []engine.Step)
}

func (d spyDB) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	d.see([]engine.Step{{SQL: sql, Args: args}})
	return d.DB.Query(ctx, sql, args...)
}

func (d spyDB) Batch(ctx context.Context, statements []engine.Step) error {
	d.see(statements)
	return d.DB.Batch(ctx, statements)
}

// Conn serves SQLite, whose batches run in a transaction on a connection.
func (d spyDB) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := d.DB.Conn(ctx)
	return spyConn{conn, d.see}, err
}

type spyConn struct {
	engine.Conn
	see func([]engine.Step)
}

func (c spyConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	return spyTx{tx, c.see}, err
}

type spyTx struct {
	engine.Tx
	see func([]engine.Step)
}

func (tx spyTx) Batch(ctx context.Context, statements []engine.Step) error {
	tx.see(statements)
	return tx.Tx.Batch(ctx, statements)
}

// spyOnSteps shows see the transactions that store steps. Call it after the enqueues, and before start.
func (s *shop) spyOnSteps(see func([]engine.Step)) {
	db := s.Database()
	db.Durable = spyDB{db.Durable, see}
}
