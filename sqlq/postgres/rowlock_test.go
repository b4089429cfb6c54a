package postgres

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func rowLock(t *testing.T, o Options) (*DB, *Queue) {
	t.Helper()
	db := fresh(t, o)
	return db, newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.RowLock{}))
}

// terminateLockHolders terminates every connection that has rows of jobs locked.
func terminateLockHolders(t *testing.T, db *DB) {
	t.Helper()
	n := sqltest.One[int](t, &db.db, `SELECT count(pg_terminate_backend(pid, 5000)) FROM (SELECT DISTINCT pid FROM pg_locks
		WHERE pid <> pg_backend_pid() AND relation = 'jobs'::regclass AND mode <> 'AccessShareLock') AS l`)
	require.NotZero(t, n, "no connection had a row locked")
}

func TestARowLockWritesNothingUntilItIsSettled(t *testing.T) {
	t.Parallel()
	db, q := rowLock(t, Options{})
	sqltest.Publish(t, q, "a", "b", "c", "d", "e")
	c := sqltest.Open(t, q, settle.Registration{Workers: 5})
	for _, want := range []struct {
		verdict settle.Verdict
		row     string // the group, the attempt and whether it is due; empty: gone
	}{
		{ack, ""},
		{drop, ""},
		{retry, "main 2 true"},
		{settle.Verdict{Action: settle.ActionRetry, Delay: time.Hour}, "main 2 false"},
		{release, "main 1 true"},
	} {
		d := sqltest.Receive(t, c, 1)[0]
		const row = "SELECT coalesce((SELECT concat_ws(' ', queue, attempt, (retry_after <= now())::text) FROM jobs WHERE id = $1::text::bigint), '')"
		require.Equal(t, "main 1 true", sqltest.One[string](t, &db.db, row, d.ID))
		require.NoError(t, sqltest.Settle(c, d, want.verdict))
		require.Equal(t, want.row, sqltest.One[string](t, &db.db, row, d.ID), "%v", want.verdict)
		sqltest.Exec(t, &db.db, "DELETE FROM jobs WHERE id = $1::text::bigint", d.ID)
	}
}

func TestRowLock_AllowsForeignKeyInserts(t *testing.T) {
	t.Parallel()
	db, q := rowLock(t, Options{})
	sqltest.Exec(t, &db.db, "CREATE TABLE results (job bigint REFERENCES jobs)")
	sqltest.Publish(t, q, "a")
	c := sqltest.Open(t, q, settle.Registration{})
	d := sqltest.Receive(t, c, 1)[0]
	sqltest.Exec(t, &db.db, "SET lock_timeout = '2s'; INSERT INTO results VALUES ("+d.ID+"); RESET lock_timeout")
	sqltest.Exec(t, &db.db, "DELETE FROM results")
	require.NoError(t, sqltest.Settle(c, d, ack))
}

// The lost transaction cannot record its attempt, so the consumer records it afterwards.
func TestRowLock_LostConnectionCountsAttempt(t *testing.T) {
	t.Parallel()
	db, q := rowLock(t, Options{})
	sqltest.Publish(t, q, "a")
	c := sqltest.Open(t, q, settle.Registration{Workers: 2})
	d := sqltest.Receive(t, c, 1)[0]
	terminateLockHolders(t, db)
	require.ErrorIs(t, sqltest.Settle(c, d, retry), settle.ErrLeaseLost)
	require.Equal(t, 2, sqltest.One[int](t, &db.db, "SELECT attempt FROM jobs"))

	// If the row is claimed again first, the settlement of that claim records both attempts.
	d = sqltest.Receive(t, c, 1)[0]
	terminateLockHolders(t, db)
	again := sqltest.Receive(t, c, 1)[0]
	require.Equal(t, 3, again.Attempt)
	require.NoError(t, sqltest.Settle(c, again, retry))
	require.ErrorIs(t, sqltest.Settle(c, d, ack), settle.ErrLeaseLost)
	require.Equal(t, 4, sqltest.One[int](t, &db.db, "SELECT attempt FROM jobs"))
}

// A lost attempt cannot be recorded while another worker has the row locked. That worker, or a
// later one, records it.
func TestRowLock_NextClaimRecordsLostAttempts(t *testing.T) {
	t.Parallel()
	const attempts = "SELECT coalesce(string_agg(concat_ws(' ', queue, attempt), ','), '') FROM jobs"
	for _, c := range []struct {
		name    string
		verdict settle.Verdict
		after   string
	}{
		{"retry", retry, "main 4"},
		{"delay", sqltest.RetryAfter(time.Hour), "main 4"},
		{"dead letter", toDead, "main.dead 4"},
		{"ack", ack, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			db, q := rowLock(t, Options{})
			sqltest.Publish(t, q, "a")
			consumer := sqltest.Open(t, q, settle.Registration{Workers: 4, MaxAttempts: 9, DeadLetter: "main.dead"})
			first := sqltest.Receive(t, consumer, 1)[0]
			terminateLockHolders(t, db)
			second := sqltest.Receive(t, consumer, 1)[0]
			require.Equal(t, 2, second.Attempt, "the lost first attempt counts")
			require.ErrorIs(t, sqltest.Settle(consumer, first, retry), settle.ErrLeaseLost)
			terminateLockHolders(t, db)
			third := sqltest.Receive(t, consumer, 1)[0]
			require.Equal(t, 3, third.Attempt)
			require.ErrorIs(t, sqltest.Settle(consumer, second, retry), settle.ErrLeaseLost)
			require.NoError(t, sqltest.Settle(consumer, third, release))
			require.Equal(t, "main 1", sqltest.One[string](t, &db.db, attempts), "a release writes nothing, and the lost attempts stay pending")
			third = sqltest.Receive(t, consumer, 1)[0]
			require.Equal(t, 3, third.Attempt)
			require.NoError(t, sqltest.Settle(consumer, third, c.verdict))
			require.Equal(t, c.after, sqltest.One[string](t, &db.db, attempts))
		})
	}
}

func TestRowLock_HandlerThatKillsConnectionReachesMaxAttempts(t *testing.T) {
	t.Parallel()
	db, q := rowLock(t, Options{})
	sqltest.Publish(t, q, "poison")
	var calls atomic.Int64
	handleTx(t, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
		calls.Add(1)
		_, err := tx.Exec(ctx, "SELECT pg_terminate_backend(pg_backend_pid())")
		return settle.Retry(err)
	}, settle.Options{Workers: 6, MaxAttempts: 3, DeadLetter: "main.dead"})
	sqltest.Eventually(t, &db.db, "main.dead", "SELECT queue FROM jobs")
	assert.Less(t, calls.Load(), int64(50), "workers may claim the row before an attempt is recorded, but not indefinitely")
}

// The row is redelivered while the handler that lost its lock is still running.
func TestRowLock_LostLockWithoutAttemptColumn(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := fresh(t, Options{})
	table := sqltest.In(sqlq.Standard("jobs", "main"), sqlq.RowLock{})
	table.Attempt = ""
	q := newQueue(t, db, table)
	sqltest.Publish(t, q, "a")
	var calls atomic.Int64
	stop := handleTx(t, q, func(ctx context.Context, tx pgx.Tx, _ *settle.Delivery) settle.Outcome {
		if calls.Add(1) > 1 {
			return settle.Ack()
		}
		_, err := tx.Exec(ctx, "SELECT pg_terminate_backend(pg_backend_pid())")
		assert.Eventually(t, func() bool { return calls.Load() > 1 }, deadline, time.Millisecond)
		return settle.Retry(err)
	}, settle.Options{Workers: 2})
	sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
	require.NoError(t, stop())
}

// refuseBad adds a trigger that rejects deleting the row with the payload "bad", until allow is
// called.
func refuseBad(t *testing.T, db *DB) (allow func()) {
	t.Helper()
	sqltest.Exec(t, &db.db, "CREATE TABLE refusing AS SELECT 1")
	sqltest.Exec(t, &db.db, `CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
		IF OLD.payload = 'bad' AND EXISTS (SELECT FROM refusing) THEN RAISE EXCEPTION 'not this one'; END IF;
		RETURN OLD; END $$`)
	sqltest.Exec(t, &db.db, "CREATE TRIGGER refuse BEFORE DELETE ON jobs FOR EACH ROW EXECUTE FUNCTION refuse()")
	return func() { sqltest.Exec(t, &db.db, "DELETE FROM refusing") }
}

// With a lease, the consumer keeps the row until the ack succeeds. With a lock, it releases and
// defers the row. The other rows of the batch are settled immediately.
func TestSettle_RejectedAckKeepsLeaseOrDefersRow(t *testing.T) {
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Publish(t, q, "a", "bad", "c")
		allow := refuseBad(t, db)
		c := sqltest.Open(t, q, settle.Registration{Workers: 1, Batch: 3, MaxParked: 10})
		ds := sqltest.Receive(t, c, 3)
		require.Len(t, ds, 3)
		errs := sqltest.SettleAll(c, ack, ds...)
		require.NoError(t, errs[0])
		require.NoError(t, errs[2])
		var refused *settle.RefusedError
		require.ErrorAs(t, errs[1], &refused)
		assert.Equal(t, "function refuse (SQLSTATE P0001)", refused.Reason)
		assert.ErrorContains(t, refused, "not this one")
		require.Equal(t, "bad", sqltest.One[string](t, &db.db, "SELECT string_agg(convert_from(payload, 'UTF8'), ' ') FROM jobs"))
		sqltest.RequireNoDelivery(t, c, "a row that is still in flight or deferred")
		sqltest.Publish(t, q, "good")
		require.Equal(t, []string{"good"}, sqltest.Drain(t, c, 1), "the rejected row does not occupy the worker")
		_, lease := q.Table().Form.(sqlq.Lease)
		require.Equal(t, !lease, refused.PutOff)
		if refused.PutOff {
			require.ErrorIs(t, sqltest.Settle(c, ds[1], ack), settle.ErrLeaseLost)
			ds = sqltest.Receive(t, c, 3)
			require.Equal(t, []string{"bad"}, sqltest.Bodies(ds))
			require.Equal(t, 1, ds[0].Attempt, "at no cost in attempts")
			allow()
			require.NoError(t, sqltest.Settle(c, ds[0], ack))
		} else {
			require.ErrorContains(t, sqltest.Settle(c, ds[1], ack), "not this one")
			allow()
			require.NoError(t, sqltest.Settle(c, ds[1], ack))
		}
		require.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
	})
}

// standby simulates a failover: it asks pg_xact_status for a transaction id that this server has
// not reached.
type standby struct{ engine.DB }

func (s standby) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	if strings.Contains(sql, "pg_xact_status") {
		args = []any{"1000000000000000000"}
	}
	return s.DB.Query(ctx, sql, args...)
}

// The transaction's status on the server decides the result. After a failover, the new primary may
// never have seen the transaction.
func TestRowLock_ResolvesLostCommitReply(t *testing.T) {
	t.Parallel()
	for name, fails := range map[string]struct{ arrives, over bool }{"arrives": {arrives: true}, "is lost": {}, "is lost in a failover": {over: true}} {
		t.Run(name, func(t *testing.T) {
			h := newHome(t, "postgres")
			direct := h.open(t, Options{})
			table := sqltest.In(sqlq.Standard("jobs", "main"), sqlq.RowLock{})
			sqltest.Publish(t, newQueue(t, direct, table), "a")
			line := faults.Proxy(t, h.url)
			theirs := openURL(t, line.URL(), Options{})
			if fails.over {
				theirs.db.DB = standby{theirs.db.DB}
			}
			c := sqltest.Open(t, theirs.Queue(table), settle.Registration{})
			d := sqltest.Receive(t, c, 1)[0]

			line.Blackhole() // holds the data until Restore
			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			batch := []settle.Settlement{{Delivery: d, Verdict: ack}}
			c.Settle(ctx, batch)
			require.Error(t, batch[0].Err)
			require.NotErrorIs(t, batch[0].Err, settle.ErrLeaseLost, "the result is still unknown")
			if !fails.arrives {
				line.Sever()
			}
			line.Restore()
			var err error
			require.Eventually(t, func() bool {
				err = sqltest.Settle(c, d, ack)
				return err == nil || errors.Is(err, settle.ErrLeaseLost)
			}, deadline, 20*time.Millisecond, "%v", err)
			left := sqltest.One[int](t, &direct.db, "SELECT count(*) FROM jobs")
			if err == nil {
				assert.Zero(t, left, "the ack succeeded, but the row still exists")
			} else {
				assert.Equal(t, 1, left, "the ack was lost, but the row is gone")
				assert.Equal(t, 2, sqltest.One[int](t, &direct.db, "SELECT attempt FROM jobs"))
			}
		})
	}
}
