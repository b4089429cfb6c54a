package orms

import (
	"context"
	"database/sql"
	"fmt"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

// GORM implements [ORM] with GORM.
type GORM struct{ DB *gorm.DB }

// NewGORM opens GORM on a pool, such as that of [postgres.DB.SQL].
func NewGORM(pool *sql.DB) (GORM, error) {
	db, err := gorm.Open(postgres.New(postgres.Config{Conn: pool}), &gorm.Config{})
	return GORM{db}, err
}

// Bill implements [ORM].
func (g GORM) Bill(ctx context.Context, tx *sql.Tx, customer string) error {
	in := g.DB.WithContext(ctx) // a new session, so g.DB is not modified
	in.Statement.ConnPool = tx
	return in.Create(&Invoice{Customer: customer}).Error
}

// Order implements [ORM].
func (g GORM) Order(ctx context.Context, customer string, publish func(*sql.Tx) error) error {
	return g.DB.WithContext(ctx).Transaction(func(in *gorm.DB) error {
		if err := in.Create(&Invoice{Customer: customer}).Error; err != nil {
			return err
		}
		tx, ok := in.Statement.ConnPool.(*sql.Tx)
		if !ok { // with PrepareStmt it is a *gorm.PreparedStmtTX; use its Tx field
			return fmt.Errorf("%T is not a *sql.Tx", in.Statement.ConnPool)
		}
		return publish(tx)
	})
}
