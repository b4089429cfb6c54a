package orms

import (
	"context"
	"database/sql"
	"errors"

	"entgo.io/ent/dialect"
	entsql "entgo.io/ent/dialect/sql"
)

// Ent implements [ORM] with ent's SQL driver, without generated code. With generated code,
// ent.NewClient(ent.Driver(entDriver(tx))) returns a client for an existing transaction.
type Ent struct{ Pool *sql.DB }

// entDriver returns a driver that runs in tx. Its client must not begin another transaction.
func entDriver(tx *sql.Tx) *entsql.Driver {
	return entsql.NewDriver(dialect.Postgres, entsql.Conn{ExecQuerier: tx})
}

// Bill implements [ORM].
func (Ent) Bill(ctx context.Context, tx *sql.Tx, customer string) error {
	query, args := entsql.Dialect(dialect.Postgres).Insert("invoices").Columns("customer").Values(customer).Query()
	return entDriver(tx).Exec(ctx, query, args, nil)
}

// Order implements [ORM]. It begins the transaction on the pool, because an ent transaction does
// not expose its *sql.Tx.
func (e Ent) Order(ctx context.Context, customer string, publish func(*sql.Tx) error) error {
	tx, err := e.Pool.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	if err = e.Bill(ctx, tx, customer); err == nil {
		err = publish(tx)
	}
	if err != nil {
		return errors.Join(err, tx.Rollback())
	}
	return tx.Commit()
}
