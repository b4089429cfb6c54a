package postgres

import (
	"context"
	"database/sql"
	"errors"
	"sync"

	"github.com/jackc/pgx/v5/stdlib"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file has the *sql.Tx counterparts of the pgx.Tx API, for database/sql and ORMs.

// sqlPools holds the database/sql pools of a DB. They are created on first use, and closed with the DB.
type sqlPools struct {
	once        sync.Once
	app, lender *sql.DB
}

func (d *DB) sqlPools() *sqlPools {
	d.std.once.Do(func() {
		d.std.app = stdlib.OpenDBFromPool(d.appPool)
		d.std.lender = newLender()
	})
	return &d.std
}

// close closes the pools. DB.Close creates them if necessary, so that a later caller gets a closed
// pool and not nil.
func (s *sqlPools) close() error { return errors.Join(s.app.Close(), s.lender.Close()) }

// lendingPool wraps p so that handlers receive its transactions as *sql.Tx.
func (d *DB) lendingPool(p pool) *lendingPool {
	return &lendingPool{pool: p, lender: func() *sql.DB { return d.sqlPools().lender }}
}

// SQL returns [DB.Pool] as a *sql.DB, for database/sql and libraries such as GORM, sqlx, bun and
// ent. It shares the pool's connections and size limit.
func (d *DB) SQL() *sql.DB { return d.sqlPools().app }

// SQLTx is [Tx] for a database/sql transaction.
func SQLTx(tx *sql.Tx) engine.Execer { return driver.SQLTx(tx) }

// HandleSQLTx is [HandleTx] for a handler that uses database/sql or an ORM. The outcome ends the
// transaction: its Commit and Rollback methods return an error and send nothing to the server.
func HandleSQLTx(rt *settle.Runtime, q *Queue, handler func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome, o settle.Options) *settle.Subscription {
	if q == nil || handler == nil {
		return rt.Handle(q, nil, o) // Run reports which argument is nil
	}
	source, h := transactionalSQL(q, handler)
	return rt.Handle(source, h, o)
}

// transactionalSQL returns the source and the handler that HandleSQLTx registers.
func transactionalSQL(q *Queue, handler func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome) (settle.Source, settle.Handler) {
	return engine.Transactional(q.Queue, engine.TxRules{Conns: q.db.lendingPool(pool{p: q.db.pool, failover: q.db.failover, line: q.db.line})}, nil, handler)
}

// SQLHandlers is a [DB] whose handler transactions are *sql.Tx values. See [DB.WithSQLTx].
type SQLHandlers struct{ *DB }

// WithSQLTx returns the DB for an inbox whose handlers receive a *sql.Tx:
//
//	box := inbox.New(db.WithSQLTx(), inbox.Options{Consumer: "billing"})
func (d *DB) WithSQLTx() SQLHandlers { return SQLHandlers{d} }

// HandlerTx is [DB.HandlerTx] for a database/sql transaction.
func (d SQLHandlers) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[*sql.Tx], error) {
	return beginHandlerTx[*sql.Tx](ctx, d.lendingPool(pool{p: d.appPool, failover: d.failover}), d.db.Isolation, first)
}

func isTxEnded(err error) bool { return errors.Is(err, errTxEnded) }
