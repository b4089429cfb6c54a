package postgres

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestCancel_ReachesAnotherProcessBeforeRenewal(t *testing.T) {
	t.Parallel()
	onFakeClock(t, func(t *testing.T, db *DB) {
		q := db.Queue(sqltest.LongLease())
		sqltest.CancelBeforeRenewal(t, q.Queue, func(rt *settle.Runtime, h settle.Handler, o settle.Options) {
			HandleTx(rt, q, func(ctx context.Context, _ pgx.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, d) }, o)
		})
	})
}
