package outbox_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// A resent copy would start the job a second time.
func TestMiddleware_StopsTheResendsOfAnInterruptedJobWithOneAttempt(t *testing.T) {
	t.Parallel()
	onStores(t, []string{inSQLite}, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		q := sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "orders"))
		require.NoError(t, q.Publish(t.Context(), relayed(t, db, box, text("payout"))...))
		started := make(chan struct{})
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.DrainTimeout = time.Millisecond
			rt.Handle(q, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
				close(started)
				<-ctx.Done()
				return settle.Retry(ctx.Err())
			}, settle.Options{MaxAttempts: 1, DeadLetter: "orders.dead", Middleware: []settle.Middleware{box.Middleware()}})
		})
		<-started
		_ = stop() // it may report the cancelled handler
		assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs WHERE queue = 'orders.dead'"))
		sqltest.Eventually(t, db.Database(), 1, "SELECT count(*) FROM outbox_relay WHERE state = 'dead'")
	})
}
