package sqlite

import (
	"context"
	"database/sql"
	"testing"
	"testing/synctest"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestCompletedRows_NeverRunAgain(t *testing.T) {
	t.Parallel()
	sqltest.Completed(t, freshDatabase, sqlq.Lease{}, sqlq.AdvisoryLock{})
}

func TestJobRecord_KeepsWhatHappened(t *testing.T) {
	t.Parallel()
	sqltest.Record(t, func(t testing.TB) (*engine.Database, sqltest.RegisterTx) {
		db := openFile(t, Options{})
		return &db.db, func(rt *settle.Runtime, table sqlq.Table, h sqltest.TxHandler) *settle.Subscription {
			return HandleTx(rt, db.Queue(table), func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, Tx(tx), d) },
				settle.Options{Timeout: 10 * time.Second, MaxAttempts: 2, DeadLetter: "main.dead"})
		}
	}, func(t *testing.T, test func(*testing.T, *engine.Database)) {
		synctest.Test(t, func(t *testing.T) { test(t, &openFile(t, Options{}).db) })
	})
}
