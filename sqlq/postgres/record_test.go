package postgres

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestCompletedRows_NeverRunAgain(t *testing.T) {
	t.Parallel()
	sqltest.Completed(t, database, sqlq.Lease{}, sqlq.RowLock{}, sqlq.AdvisoryLock{})
}

func TestJobRecord_KeepsWhatHappened(t *testing.T) {
	t.Parallel()
	sqltest.Record(t, func(t testing.TB) (*engine.Database, sqltest.RegisterTx) {
		db := fresh(t, Options{})
		return &db.db, func(rt *settle.Runtime, table sqlq.Table, h sqltest.TxHandler) *settle.Subscription {
			return HandleTx(rt, db.Queue(table), func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, Tx(tx), d) },
				settle.Options{Workers: 2, MaxAttempts: 2, DeadLetter: "main.dead"})
		}
	})
}
