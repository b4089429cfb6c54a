package mysql

import (
	"context"
	"database/sql"
	"testing"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestCompletedRows_NeverRunAgain(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.Completed(t, func(t testing.TB) *engine.Database { return &openFresh(t, s, Options{}).db }, sqlq.Lease{}, sqlq.RowLock{}, sqlq.AdvisoryLock{})
	})
}

func TestJobRecord_KeepsWhatHappened(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.Record(t, func(t testing.TB) (*engine.Database, sqltest.RegisterTx) {
			db := openFresh(t, s, Options{})
			return &db.db, func(rt *settle.Runtime, table sqlq.Table, h sqltest.TxHandler) *settle.Subscription {
				return HandleTx(rt, db.Queue(table), func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, Tx(tx), d) },
					settle.Options{Workers: 2, MaxAttempts: 2, DeadLetter: "main.dead"})
			}
		}, func(t *testing.T, test func(*testing.T, *engine.Database)) {
			onFakeClock(t, newTestDB(t, s).dsn, func(t *testing.T, db *DB) { test(t, &db.db) })
		})
	})
}
