package postgres

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// The workers need most of the pool, so each round starts only if the previous one has freed its share.
func TestHandleTx_IsAddedAgainAfterItsRemoval(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{MaxConns: 6})
	q := db.Queue(sqlq.Jobs("jobs", "tenant"))
	require.NoError(t, q.CreateTable(t.Context()))
	var rt *settle.Runtime
	var idle *settle.Subscription
	stop := sqltest.Serve(t, func(r *settle.Runtime) {
		rt = r
		idle = r.Handle(db.Queue(sqlq.Jobs("jobs", "idle")), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
	})
	require.NoError(t, idle.WaitOpen(t.Context()))
	for range 3 {
		sqltest.Publish(t, q, "a")
		sub := HandleTx(rt, q, func(context.Context, pgx.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.JobOptions(4, "failed"))
		retention := q.Retention(sqlq.Retention{KeepProcessed: time.Millisecond, KeepDead: time.Hour, DeadLetter: "failed", Every: 10 * time.Millisecond})
		rt.Add(retention)
		require.NoError(t, sub.WaitOpen(t.Context()))
		sqltest.Eventually(t, db.Database(), 0, "SELECT count(*) FROM jobs")
		require.NoError(t, sub.Remove(t.Context()))
		require.NoError(t, rt.Remove(t.Context(), retention))
	}
	require.NoError(t, stop())
}
