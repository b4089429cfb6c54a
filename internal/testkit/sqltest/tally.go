package sqltest

import (
	"context"
	"sync/atomic"

	"github.com/settlemq/settle/sqlq/engine"
)

// Tally counts what is sent to a database. Unlike a [Counter], it counts each step of a batch, and it
// covers durable transactions.
type Tally struct {
	n atomic.Int64
	// Before, if set, is called with each statement before it is sent. Set it before any concurrent use.
	Before func(sql string)
	// Sent is like Before, but also gets the arguments.
	Sent func(sql string, args []any)
}

func (s *Tally) add(sql string, args []any) {
	s.n.Add(1)
	if s.Before != nil {
		s.Before(sql)
	}
	if s.Sent != nil {
		s.Sent(sql, args)
	}
}

func (s *Tally) addSteps(steps []engine.Step) {
	for _, step := range steps {
		s.add(step.SQL, step.Args)
	}
}

// CountStatements counts the statements of db from now on. It must not run concurrently with other uses of db.
func CountStatements(db *engine.Database) *Tally {
	s := &Tally{}
	db.DB = talliedDB{s.On(db.DB), db.DB, s}
	db.Durable = talliedDB{s.On(db.Durable), db.Durable, s}
	return s
}

// On returns ex with its statements counted.
func (s *Tally) On(ex engine.Execer) engine.Execer { return tallied{ex, s} }

// During returns the number of statements that call sends.
func (s *Tally) During(call func()) int {
	before := s.n.Load()
	call()
	return int(s.n.Load() - before)
}

type tallied struct {
	ex engine.Execer
	s  *Tally
}

func (x tallied) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	x.s.add(sql, args)
	return x.ex.Exec(ctx, sql, args...)
}

func (x tallied) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	x.s.add(sql, args)
	return x.ex.Query(ctx, sql, args...)
}

func (x tallied) Batch(ctx context.Context, steps []engine.Step) error {
	x.s.addSteps(steps)
	return x.ex.Batch(ctx, steps)
}

type talliedDB struct {
	engine.Execer
	db engine.DB
	s  *Tally
}

func (d talliedDB) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := d.db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	return talliedConn{conn, d.s}, nil
}

type talliedConn struct {
	engine.Conn
	s *Tally
}

func (c talliedConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	c.s.addSteps(first)
	tx, err := c.Conn.Begin(ctx, first...)
	if err != nil {
		return nil, err
	}
	return talliedTx{tallied{tx, c.s}, promotedTx{tx}}, nil
}

// talliedTx has the methods of tallied, and the remaining ones of a transaction.
type talliedTx struct {
	tallied
	promotedTx
}

func (tx talliedTx) Commit(ctx context.Context, last, after []engine.Step) error {
	tx.s.addSteps(last)
	tx.s.addSteps(after)
	return tx.promotedTx.Commit(ctx, last, after)
}

type promotedTx struct{ engine.Tx }
