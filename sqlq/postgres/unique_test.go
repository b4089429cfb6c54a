package postgres

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestUniqueWhileWaiting_MissesNoChange(t *testing.T) {
	t.Parallel()
	sqltest.UniqueWhileWaiting(t, &fresh(t, Options{}).db)
}

func TestUniqueKey_OrdersItsMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.UniqueOrder(t, &fresh(t, Options{}).db)
}

func TestUniqueReplace_OrdersHandlerTransactions(t *testing.T) {
	t.Parallel()
	q := fresh(t, Options{}).Queue(sqlq.Standard("jobs", "main"))
	sqltest.SupersededInTx(t, q.Queue, func(rt *settle.Runtime, ran func(*settle.Delivery)) {
		HandleTx(rt, q, func(_ context.Context, _ pgx.Tx, d *settle.Delivery) settle.Outcome {
			ran(d)
			return settle.Ack()
		}, settle.Options{Workers: 1})
	})
}
