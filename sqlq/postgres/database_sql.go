package postgres

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5/stdlib"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file is for programs that use database/sql, by themselves or by way of an ORM: what the package offers for a pgx.Tx, for a *sql.Tx.

// standard are the pools of database/sql. They are made when somebody asks for one.
type standard struct {
	once          sync.Once
	users, lender *sql.DB
}

func (d *DB) standard() *standard {
	d.std.once.Do(func() { d.std.users, d.std.lender = stdlib.OpenDBFromPool(d.users), newLender() })
	return &d.std
}

// close closes them, also where nobody has asked for one yet: who does so later gets an error, and no nil.
func (s *standard) close() error { return errors.Join(s.users.Close(), s.lender.Close()) }

// lending returns the pool whose connections lend their transactions.
func (d *DB) lending(p pool) *lending {
	return &lending{pool: p, lender: func() *sql.DB { return d.standard().lender }}
}

// SQL returns [DB.Pool] as a *sql.DB, for database/sql and libraries such as GORM, sqlx, bun and
// ent. It shares the pool's connections and size limit.
func (d *DB) SQL() *sql.DB { return d.standard().users }

// PublishSQLTx is [Queue.PublishTx] for a database/sql transaction. Each statement costs a round
// trip.
func (q *Queue) PublishSQLTx(ctx context.Context, tx *sql.Tx, msgs ...settle.Message) error {
	return q.PublishIn(ctx, SQLTx(tx), msgs...)
}

// SQLTx is [Tx] for a database/sql transaction.
func SQLTx(tx *sql.Tx) engine.Execer { return engine.SQLTx(tx) }

// HandleSQLTx is [HandleTx] for a handler that uses database/sql or an ORM. The outcome ends the
// transaction: its Commit and Rollback methods return an error and send nothing to the server.
func HandleSQLTx(rt *settle.Runtime, q *Queue, handler func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome, o settle.Options) *settle.Subscription {
	if q == nil || handler == nil {
		return rt.Handle(q, nil, o) // Run says which
	}
	source, h := transactionalSQL(q, handler)
	return rt.Handle(source, h, o)
}

// transactionalSQL makes the source and the handler that HandleSQLTx registers.
func transactionalSQL(q *Queue, handler func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome) (settle.Source, settle.Handler) {
	return engine.Transactional(q.Queue, engine.TxRules{Conns: q.db.lending(pool{p: q.db.pool, failover: q.db.failover})}, nil, handler)
}

// SQLHandlers is a [DB] whose handler transactions are *sql.Tx values. See [DB.WithSQLTx].
type SQLHandlers struct{ *DB }

// WithSQLTx returns the DB for an inbox whose handlers receive a *sql.Tx:
//
//	box := inbox.New(db.WithSQLTx(), inbox.Options{Consumer: "billing"})
func (d *DB) WithSQLTx() SQLHandlers { return SQLHandlers{d} }

// HandlerTx is [DB.HandlerTx] for a database/sql transaction.
func (d SQLHandlers) HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[*sql.Tx], error) {
	return engine.Lend[*sql.Tx](ctx, d.lending(pool{p: d.users, failover: d.failover}), isTxEnded, slices.Concat(durable, first)...)
}

func isTxEnded(err error) bool { return errors.Is(err, errTxEnded) }
