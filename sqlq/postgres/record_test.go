package postgres

import (
	"context"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestCompletedRows_NeverRunAgain(t *testing.T) {
	t.Parallel()
	sqltest.Completed(t, freshDatabase, sqlq.Lease{}, sqlq.RowLock{}, sqlq.AdvisoryLock{})
}

func TestJobRecord_KeepsWhatHappened(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.Record(t, func(t testing.TB) (*engine.Database, sqltest.RegisterTx) {
		db := fresh(t, Options{})
		return &db.db, func(rt *settle.Runtime, table sqlq.Table, h sqltest.TxHandler) *settle.Subscription {
			return HandleTx(rt, db.Queue(table), func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, Tx(tx), d) },
				settle.Options{Workers: 2, MaxAttempts: 2, DeadLetter: "main.dead"})
		}
	}, func(t *testing.T, test func(*testing.T, *engine.Database)) {
		onFakeClock(t, func(t *testing.T, db *DB) { test(t, &db.db) })
	})
}

func TestJobRecord_EndsAnAttemptWhoseCommitFails(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
	sqltest.Exec(t, &db.db, "CREATE TABLE ledger (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
	sqltest.Publish(t, q, "a")
	sqltest.Serve(t, func(rt *settle.Runtime) {
		HandleTx(rt, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				_, err := tx.Exec(ctx, "INSERT INTO ledger VALUES (1), (1)")
				assert.NoError(t, errors.Join(err, record.Of(d.Native).SetResult([]byte("1"))))
			}
			return settle.Ack()
		}, settle.Options{})
	})
	sqltest.Eventually(t, &db.db, 1, "SELECT count(final_state) FROM jobs")
	info, err := q.Get(t.Context(), "1")
	require.NoError(t, err)
	require.Len(t, info.History, 2)
	assert.Equal(t, "retried", info.History[0].Outcome)
	assert.Contains(t, info.History[0].Error, "23505")
	assert.Nil(t, info.Result, "the result is rolled back with the ack")
}
