package sqlite

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestEvents(t *testing.T) {
	t.Parallel()
	for _, f := range []sqlq.Form{sqlq.Lease{For: time.Minute}, sqlq.AdvisoryLock{}} {
		t.Run(sqltest.FormName(f), func(t *testing.T) { sqltest.Events(t, &openFile(t, Options{}).db, f, nil) })
		t.Run(sqltest.FormName(f)+", a transaction", func(t *testing.T) {
			db := openFile(t, Options{})
			sqltest.Events(t, &db.db, f, func(rt *settle.Runtime, table sqlq.Table, h sqltest.TxHandler) *settle.Subscription {
				return HandleTx(rt, db.Queue(table), func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, Tx(tx), d) },
					settle.Options{Timeout: 10 * time.Second, MaxAttempts: 5, DeadLetter: "main.dead"})
			})
		})
		t.Run(sqltest.FormName(f)+", another's", func(t *testing.T) { sqltest.EventsRollBack(t, &openFile(t, Options{}).db, f) })
	}
}

func TestEventsAtStart(t *testing.T) {
	t.Parallel()
	sqltest.EventValidation(t, &openFile(t, Options{}).db)
}
