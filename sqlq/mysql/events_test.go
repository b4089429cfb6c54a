package mysql

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestEvents(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, f := range []sqlq.Form{sqlq.Lease{For: time.Minute}, sqlq.RowLock{}, sqlq.AdvisoryLock{}} {
			t.Run(sqltest.FormName(f), func(t *testing.T) { sqltest.Events(t, &openFresh(t, s, Options{}).db, f, nil) })
			t.Run(sqltest.FormName(f)+", a transaction", func(t *testing.T) {
				db := openFresh(t, s, Options{})
				sqltest.Events(t, &db.db, f, func(rt *settle.Runtime, table sqlq.Table, h sqltest.TxHandler) *settle.Subscription {
					return HandleTx(rt, db.Queue(table), func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, Tx(tx), d) },
						settle.Options{Workers: 8, MaxAttempts: 5, DeadLetter: "main.dead"})
				})
			})
			t.Run(sqltest.FormName(f)+", another's", func(t *testing.T) { sqltest.EventsRollBack(t, &openFresh(t, s, Options{}).db, f) })
		}
	})
}

func TestEventsAtStart(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) { sqltest.EventValidation(t, &openFresh(t, s, Options{}).db) })
}
