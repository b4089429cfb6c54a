//go:build !basic

package orms

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestGORMOnSQLite_SharesTransactions(t *testing.T) {
	db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	orm, err := NewGORMOnSQLite(db)
	require.NoError(t, err)
	require.NoError(t, orm.DB.AutoMigrate(&Invoice{}))
	orders := db.Queue(sqlq.Standard("jobs", "orders"))
	require.NoError(t, orders.CreateTable(t.Context()))

	for customer, end := range map[string]error{"ann": nil, "bob": errUndo} {
		require.ErrorIs(t, orm.Order(t.Context(), customer, func(tx *sql.Tx) error {
			return errors.Join(orders.In(tx).Publish(t.Context(), settle.Message{Body: []byte(customer)}), end)
		}), end)
	}
	bill := func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		if err := orm.Bill(ctx, tx, string(d.Body)+" again"); err != nil {
			return settle.Retry(err)
		}
		return settle.Ack()
	}
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		sqlite.HandleTx(rt, orders, bill, settle.Options{Workers: 1, Timeout: 10 * time.Second})
	})
	sqltest.Eventually(t, db.Database(), 0, "SELECT count(*) FROM jobs")
	require.NoError(t, stop())
	assert.Equal(t, "ann,ann again", sqltest.One[string](t, db.Database(), customers))
}
