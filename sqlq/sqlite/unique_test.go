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

func TestUniqueWhileWaiting_MissesNoChange(t *testing.T) {
	t.Parallel()
	sqltest.UniqueWhileWaiting(t, &openFile(t, Options{}).db)
}

func TestUniqueKey_OrdersItsMessages(t *testing.T) {
	t.Parallel()
	sqltest.UniqueOrder(t, &openFile(t, Options{}).db)
}

func TestUniqueReplace_OrdersHandlerTransactions(t *testing.T) {
	t.Parallel()
	q := openFile(t, Options{}).Queue(sqlq.Standard("jobs", "main"))
	sqltest.SupersededInTx(t, q.Queue, func(rt *settle.Runtime, ran func(*settle.Delivery)) {
		HandleTx(rt, q, func(_ context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome {
			ran(d)
			return settle.Ack()
		}, settle.Options{Workers: 1, Timeout: 10 * time.Second})
	})
}
