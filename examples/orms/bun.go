package orms

import (
	"context"
	"database/sql"

	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
)

// Bun implements [ORM] with bun.
type Bun struct{ DB *bun.DB }

// NewBun opens bun on a pool.
func NewBun(pool *sql.DB) Bun { return Bun{bun.NewDB(pool, pgdialect.New())} }

// Bill implements [ORM].
func (b Bun) Bill(ctx context.Context, tx *sql.Tx, customer string) error {
	_, err := b.DB.NewInsert().Conn(tx).Model(&Invoice{Customer: customer}).Exec(ctx)
	return err
}

// Order implements [ORM].
func (b Bun) Order(ctx context.Context, customer string, publish func(*sql.Tx) error) error {
	return b.DB.RunInTx(ctx, nil, func(ctx context.Context, in bun.Tx) error {
		if _, err := in.NewInsert().Model(&Invoice{Customer: customer}).Exec(ctx); err != nil {
			return err
		}
		return publish(in.Tx)
	})
}
