package orms

import (
	"context"
	"database/sql"
	"errors"

	"github.com/jmoiron/sqlx"
)

// SQLX implements [ORM] with sqlx.
type SQLX struct{ DB *sqlx.DB }

// NewSQLX opens sqlx on a pool.
func NewSQLX(pool *sql.DB) SQLX { return SQLX{sqlx.NewDb(pool, "pgx")} }

// Bill implements [ORM].
func (x SQLX) Bill(ctx context.Context, tx *sql.Tx, customer string) error {
	in := &sqlx.Tx{Tx: tx, Mapper: x.DB.Mapper}
	var invoice Invoice
	return in.GetContext(ctx, &invoice, "INSERT INTO invoices (customer) VALUES ($1) RETURNING id, customer", customer)
}

// Order implements [ORM].
func (x SQLX) Order(ctx context.Context, customer string, publish func(*sql.Tx) error) error {
	in, err := x.DB.BeginTxx(ctx, nil)
	if err != nil {
		return err
	}
	_, err = in.NamedExecContext(ctx, "INSERT INTO invoices (customer) VALUES (:customer)", Invoice{Customer: customer})
	if err == nil {
		err = publish(in.Tx)
	}
	if err != nil {
		return errors.Join(err, in.Rollback())
	}
	return in.Commit()
}
