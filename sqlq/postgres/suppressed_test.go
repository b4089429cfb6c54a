package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// hookedDB calls around with each statement that runs on the pool.
type hookedDB struct {
	engine.DB
	around func(sql string, run func() error) error
}

func (h hookedDB) Query(ctx context.Context, sql string, args ...any) (rows engine.Rows, err error) {
	err = h.around(sql, func() error {
		rows, err = h.DB.Query(ctx, sql, args...)
		return err
	})
	return rows, err
}

func (h hookedDB) Batch(ctx context.Context, steps []engine.Step) error {
	return h.around(steps[len(steps)-1].SQL, func() error { return h.DB.Batch(ctx, steps) })
}

// A row whose ack a trigger suppresses must be deferred before another worker can claim it.
func TestSuppressedAck_IsDeferredUnderItsLock(t *testing.T) {
	t.Parallel()
	for _, form := range []sqlq.Form{sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "suppressed-{id}"}} {
		for _, batch := range []int{1, 3} {
			t.Run(fmt.Sprintf("%T, batch of %d", form, batch), func(t *testing.T) {
				if batch == 1 {
					services.Extended(t)
				}
				db := fresh(t, Options{})
				table := sqlq.Standard("jobs", "main")
				table.Form = form
				q := newQueue(t, db, table)
				sqltest.Exec(t, &db.db, `CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
					IF OLD.id <> 1 THEN RETURN OLD; END IF; RETURN NULL; END $$;
				CREATE TRIGGER keep BEFORE DELETE ON jobs FOR EACH ROW EXECUTE FUNCTION keep()`)
				sqltest.Publish(t, q, []string{"kept", "b", "c"}[:batch]...)
				c := sqltest.Open(t, q, settle.Registration{Batch: batch, Workers: 2})
				sqltest.Exec(t, &db.db, "UPDATE jobs SET retry_after = '2020-01-01'")
				ds := sqltest.Receive(t, c, batch)
				require.Len(t, ds, batch)

				// Simulate a rival worker that tries to claim the row whenever the settlement uses
				// the pool.
				var exposed atomic.Bool
				db.db.DB = hookedDB{db.db.DB, func(_ string, run func() error) error {
					var free bool
					err := db.Pool().QueryRow(t.Context(), `SELECT EXISTS (SELECT FROM jobs WHERE id = 1 AND retry_after < '2021-01-01'
					AND pg_try_advisory_xact_lock(hashtextextended('suppressed-1', 0)) FOR UPDATE SKIP LOCKED)`).Scan(&free)
					exposed.Store(exposed.Load() || free)
					return errors.Join(err, run())
				}}
				errs := sqltest.SettleAll(c, ack, ds...)
				assert.False(t, exposed.Load(), "the row was claimable before it was deferred")
				var refused *settle.RefusedError
				require.ErrorAs(t, errs[0], &refused)
				assert.True(t, refused.PutOff)
				assert.Contains(t, refused.Reason, "trigger")
				require.NoError(t, errors.Join(errs[1:]...))
				assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
				assert.Equal(t, "kept", string(sqltest.Receive(t, c, batch)[0].Body), "its lock was released")
			})
		}
	}
}

// A row that another session locks during each claim, and releases in between, is not blamed on a trigger.
func TestClaim_DoesNotMistakeABriefLockForATrigger(t *testing.T) {
	t.Parallel()
	for _, fifo := range []bool{false, true} {
		db := fresh(t, Options{})
		table := sqlq.Standard("jobs", "main")
		table.FIFO = fifo
		table.Runs = fifo
		q := newQueue(t, db, table)
		sqltest.Publish(t, q, "a")
		var watch sqltest.ClaimObserver
		c := sqltest.Open(t, q, settle.Registration{Notify: watch.RecordNotice})
		var checked atomic.Int32 // counts the queries for rows that a claim has missed
		db.db.DB = hookedDB{db.db.DB, func(sql string, run func() error) error {
			if !strings.HasPrefix(sql, "UPDATE") && strings.Contains(sql, "SKIP LOCKED") {
				checked.Add(1)
			}
			if !strings.HasPrefix(sql, "UPDATE") || checked.Load() >= 2 {
				return run()
			}
			tx, err := db.Pool().Begin(t.Context())
			if err != nil {
				return err
			}
			_, err = tx.Exec(t.Context(), "SELECT FROM jobs FOR UPDATE")
			return errors.Join(err, run(), tx.Rollback(t.Context()))
		}}
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
		assert.Nil(t, watch.Rejection(1))
	}
}
