package postgres

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// rejections returns the ways for a trigger to reject a change: with any error code, or silently.
func rejections(db *DB) []sqltest.TriggerError {
	return append(sqltest.SweepErrors(&db.db), sqltest.TriggerError{Name: "in silence", SQL: "RETURN NULL"})
}

// A rejected row that would hold a connection or a lock is deferred and handled again.
func TestSettle_RejectedRowDoesNotBlockOthers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, f := range []sqlq.Form{sqlq.Lease{For: time.Minute}, sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "jobs-{id}"}} {
		_, lease := f.(sqlq.Lease)
		for _, s := range sqltest.SettlementCases(f) {
			t.Run(fmt.Sprintf("%s %s", strings.TrimPrefix(fmt.Sprintf("%T", f), "sqlq."), s.Name), func(t *testing.T) {
				t.Parallel()
				inForm(t, f, nil, func(t *testing.T, db *DB, q *Queue) {
					sqltest.RejectedSettlements(t, &db.db, q.Queue, s, nil, settle.Options{Workers: 8}, !lease, rejections(db)...)
				})
			})
			t.Run(fmt.Sprintf("%s %s, a transaction", strings.TrimPrefix(fmt.Sprintf("%T", f), "sqlq."), s.Name), func(t *testing.T) {
				if s.Name != sqltest.OnAck.Name {
					services.TestAll(t)
				}
				t.Parallel()
				inForm(t, f, nil, func(t *testing.T, db *DB, q *Queue) {
					register := func(rt *settle.Runtime, h settle.Handler, o settle.Options) {
						HandleTx(rt, q, func(ctx context.Context, _ pgx.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, d) }, o)
					}
					sqltest.RejectedSettlements(t, &db.db, q.Queue, s, register, settle.Options{Workers: 8}, !lease || s.Name == sqltest.OnAck.Name, rejections(db)...)
				})
			})
		}
	}
}

func TestSettle_ForeignKeyRejectionDoesNotBlockOthers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		_, lease := q.Table().Form.(sqlq.Lease)
		sqltest.RejectedByForeignKey(t, &db.db, q.Queue, nil, settle.Options{Workers: 8}, !lease)
	})
	t.Run("a transaction", func(t *testing.T) {
		eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
			sqltest.RejectedByForeignKey(t, &db.db, q.Queue, sharedTx(q, HandleTx).WithoutTx, settle.Options{Workers: 8}, true)
		})
	})
}

// A trigger returns OLD for the claim of one row, so that row must not reach the handler.
func TestHandleTx_SkipsRowWhoseClaimIsUndone(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	inForm(t, sqlq.Lease{}, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Publish(t, q.Queue, make([]string, sqltest.RejectEvery)...)
		sqltest.RejectRows(t, &db.db, sqltest.OnClaim, sqltest.TriggerError{Name: "OLD", SQL: "RETURN OLD"})
		var books sqltest.SettlementLog
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			HandleTx(rt, q, func(_ context.Context, _ pgx.Tx, d *settle.Delivery) settle.Outcome {
				books.Handle(d)
				return settle.Ack()
			}, settle.Options{})
		})
		sqltest.Eventually(t, &db.db, 1, sqltest.Queued)
		require.NoError(t, stop())
		require.Len(t, books.Handled(), sqltest.RejectEvery-1)
	})
}
