package postgres

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestEvents(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, f := range []sqlq.Form{sqlq.Lease{For: time.Minute}, sqlq.RowLock{}, sqlq.AdvisoryLock{}} {
		t.Run(sqltest.FormName(f), func(t *testing.T) {
			t.Parallel()
			sqltest.Events(t, &fresh(t, Options{}).db, f, nil)
		})
		t.Run(sqltest.FormName(f)+", a transaction", func(t *testing.T) {
			t.Parallel()
			db := fresh(t, Options{})
			sqltest.Events(t, &db.db, f, func(rt *settle.Runtime, table sqlq.Table, h sqltest.TxHandler) *settle.Subscription {
				return HandleTx(rt, db.Queue(table), func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, Tx(tx), d) },
					settle.Options{Workers: 8, MaxAttempts: 5, DeadLetter: "main.dead"})
			})
		})
		t.Run(sqltest.FormName(f)+", another's", func(t *testing.T) {
			t.Parallel()
			sqltest.EventsRollBack(t, &fresh(t, Options{}).db, f)
		})
	}
}

func TestEvents_ArgumentBindsToTextAndTypedColumns(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	table := sqlq.Standard("jobs", "main")
	table.Events = map[string][]string{"noted": {"UPDATE jobs SET queue = 'done', cause = :text, retry_after = :time WHERE id = :id"}}
	q := newQueue(t, db, table)
	at := time.Date(2026, 2, 3, 4, 5, 6, 7000, time.FixedZone("", 3600))
	sqltest.Publish(t, q.Queue, "a")
	c := sqltest.Open(t, q, settle.Registration{})
	noted := settle.Verdict{Action: settle.ActionEvent, Event: &settle.NamedEvent{Name: "noted", Args: settle.Args{"text": at, "time": at}}}
	require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], noted))
	assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs WHERE CAST(cause AS timestamptz) = retry_after AND retry_after = '2026-02-03 03:05:06.000007Z'"))
}

func TestEventsAtStart(t *testing.T) {
	t.Parallel()
	sqltest.EventValidation(t, &fresh(t, Options{}).db)
}
