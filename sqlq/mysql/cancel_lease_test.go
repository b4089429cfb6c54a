package mysql

import (
	"context"
	"database/sql"
	"testing"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestCancel_ReachesAnotherProcessBeforeRenewal(t *testing.T) {
	services.Extended(t)
	eachServer(t, func(t *testing.T, s services.Service) {
		q := newTestDB(t, s).open(t, Options{}).Queue(sqltest.LongLease())
		sqltest.CancelBeforeRenewal(t, q.Queue, func(rt *settle.Runtime, h settle.Handler, o settle.Options) {
			HandleTx(rt, q, func(ctx context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, d) }, o)
		})
	})
}
