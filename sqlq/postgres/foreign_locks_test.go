package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// leasedFor returns the standard table with a lease of the given length.
func leasedFor(span time.Duration) sqlq.Table {
	return sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: span})
}

// claimWithForeignLock claims rows under leases and counts the lost leases. It also returns another
// transaction that has locked row 3.
func claimWithForeignLock(t *testing.T, db *DB, rows int, table sqlq.Table) (c settle.Consumer, ds []*settle.Delivery, lost *atomic.Int64, foreign pgx.Tx) {
	t.Helper()
	q := newQueue(t, db, table)
	for i := range rows {
		sqltest.Publish(t, q, fmt.Sprint(i+1))
	}
	lost = &atomic.Int64{}
	c = sqltest.Open(t, q, settle.Registration{Workers: rows, Notify: func(n settle.Notice) {
		if n.Kind == settle.NoticeLeaseLost {
			lost.Add(1)
		}
	}})
	ds = sqltest.Receive(t, c, rows)
	require.Len(t, ds, rows)
	foreign, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = foreign.Rollback(t.Context()) })
	_, err = foreign.Exec(t.Context(), "SELECT FROM jobs WHERE id = 3 FOR UPDATE")
	require.NoError(t, err)
	return c, ds, lost, foreign
}

func TestForeignLock_DelaysOnlyItsRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onFakeClock(t, func(t *testing.T, db *DB) {
		c, ds, _, foreign := claimWithForeignLock(t, db, 8, leasedFor(time.Minute))
		for i, err := range sqltest.SettleOnce(c, ack, ds...) {
			if i == 2 {
				require.ErrorContains(t, err, "another session")
				require.False(t, errors.Is(err, settle.ErrLeaseLost) || settle.IsPermanent(err), "%v", err)
				continue
			}
			require.NoError(t, err, i)
		}
		require.Error(t, sqltest.SettleOnce(c, ack, ds[2])[0], "settling the row alone times out too")
		require.NoError(t, foreign.Rollback(t.Context()))
		require.NoError(t, sqltest.Settle(c, ds[2], ack))
		assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
	})
}

// childLocked gives row 3 a child row with ON DELETE CASCADE, and locks the child in another
// transaction.
func childLocked(t *testing.T, db *DB) (foreign pgx.Tx) {
	t.Helper()
	sqltest.Exec(t, &db.db, "CREATE TABLE results (job bigint REFERENCES jobs ON DELETE CASCADE, note text)")
	sqltest.Exec(t, &db.db, "INSERT INTO results VALUES (3)")
	foreign, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = foreign.Rollback(context.Background()) })
	_, err = foreign.Exec(t.Context(), "UPDATE results SET note = 'x'")
	require.NoError(t, err)
	return foreign
}

// settleWithin acks the deliveries with a timeout.
func settleWithin(c settle.Consumer, within time.Duration, ds ...*settle.Delivery) []settle.Settlement {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	batch := make([]settle.Settlement, len(ds))
	for i, d := range ds {
		batch[i] = settle.Settlement{Delivery: d, Verdict: ack}
	}
	c.Settle(ctx, batch)
	return batch
}

func TestForeignLock_OnChildRowDelaysOnlyOneAck(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachFormOnFakeClock(t, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Publish(t, q, "1", "2", "3", "4", "5", "6", "7", "8")
		c := sqltest.Open(t, q, settle.Registration{Workers: 8, Batch: 8})
		ds := sqltest.Receive(t, c, 8)
		require.Len(t, ds, 8)
		foreign := childLocked(t, db)
		for i, s := range settleWithin(c, 6*time.Second, ds...) {
			if i != 2 {
				require.NoError(t, s.Err, i)
				continue
			}
			require.Error(t, s.Err)
			require.NotErrorIs(t, s.Err, settle.ErrLeaseLost)
		}
		assert.Equal(t, 3, sqltest.One[int](t, &db.db, "SELECT sum(id) FROM jobs"))
		require.NoError(t, foreign.Rollback(t.Context()))
		if _, lease := q.Table().Form.(sqlq.Lease); lease {
			require.NoError(t, sqltest.Settle(c, ds[2], ack))
		} else {
			again := sqltest.Receive(t, c, 1)[0]
			require.Equal(t, "3 1", fmt.Sprint(string(again.Body), " ", again.Attempt), "the row was deferred")
			require.NoError(t, sqltest.Settle(c, again, ack))
		}
	})
}

// The ack of a transactional handler times out. Its transaction is rolled back and the row is
// deferred.
func TestForeignLock_OnChildRowUsesNoAttempt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachFormOnFakeClock(t, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Publish(t, q, "1", "2", "3")
		sqltest.Exec(t, &db.db, "DELETE FROM jobs WHERE id < 3")
		source, _ := engine.Transactional(q.Queue, engine.TxRules{}, nil, func(context.Context, pgx.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() })
		c := sqltest.Open(t, source, settle.Registration{Workers: 1})
		d := sqltest.Receive(t, c, 1)[0]
		foreign := childLocked(t, db)
		var refused *settle.RefusedError
		require.ErrorAs(t, settleWithin(c, 3*time.Second, d)[0].Err, &refused)
		assert.True(t, refused.PutOff, "%v", refused)
		require.NoError(t, foreign.Rollback(t.Context()))
		d = sqltest.Receive(t, c, 1)[0]
		assert.Equal(t, 1, d.Attempt)
		require.NoError(t, sqltest.Settle(c, d, ack))
	})
}

func TestForeignLock_LosesOnlyItsRowsLease(t *testing.T) {
	services.Extended(t)
	const own = "UPDATE jobs SET locked_until = CAST(:next_token AS timestamptz) WHERE id = :id AND attempt = :attempt AND locked_until = CAST(:token AS timestamptz)"
	for name, c := range map[string]struct {
		span time.Duration
		own  sqlq.Statements
	}{
		"together":                {span: 1500 * time.Millisecond},
		"on a short lease":        {span: 600 * time.Millisecond},
		"by a statement of one's": {span: 1500 * time.Millisecond, own: sqlq.Statements{Renew: own}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			table := leasedFor(c.span)
			table.Statements = c.own
			onFakeClock(t, func(t *testing.T, db *DB) { assertOnlyLockedRowLost(t, db, table) })
		})
	}
}

func assertOnlyLockedRowLost(t *testing.T, db *DB, table sqlq.Table) {
	c, ds, lost, foreign := claimWithForeignLock(t, db, 8, table)
	require.Eventually(t, func() bool { return lost.Load() > 0 }, deadline, 10*time.Millisecond)
	assert.Equal(t, 7, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs WHERE locked_until > statement_timestamp()"))
	for i, d := range ds {
		if i != 2 {
			require.NoError(t, sqltest.Settle(c, d, ack), i)
		}
	}
	assert.EqualValues(t, 1, lost.Load())
	require.NoError(t, foreign.Rollback(t.Context())) // Close must not wait for the lock
}

// lateCommitDB holds back the commit of one transaction until the test runs it. The caller gets no
// reply and times out.
type lateCommitDB struct {
	engine.DB
	next    atomic.Bool
	commits chan func() error
}

func (s *lateCommitDB) Batch(ctx context.Context, steps []engine.Step) error {
	if !s.next.CompareAndSwap(true, false) {
		return s.DB.Batch(ctx, steps)
	}
	conn, err := s.DB.Conn(ctx)
	if err != nil {
		return err
	}
	tx, err := conn.Begin(ctx, steps...)
	if err != nil {
		return errors.Join(err, conn.Close())
	}
	s.commits <- func() error { return errors.Join(tx.Commit(context.Background(), nil, nil), conn.Close()) }
	<-ctx.Done()
	return driver.Unsure(ctx.Err())
}

// claimWithLateCommit claims three rows under leases, in a lateCommitDB.
func claimWithLateCommit(t *testing.T, db *DB, span time.Duration) (s *lateCommitDB, c settle.Consumer, ds []*settle.Delivery, lost *atomic.Int64) {
	t.Helper()
	q := newQueue(t, db, leasedFor(span))
	sqltest.Publish(t, q, "a", "b", "c")
	s = &lateCommitDB{DB: db.db.DB, commits: make(chan func() error, 1)}
	lost = &atomic.Int64{}
	db.db.DB = s
	c = sqltest.Open(t, q, settle.Registration{Workers: 3, Notify: func(n settle.Notice) {
		if n.Kind == settle.NoticeLeaseLost {
			lost.Add(1)
		}
	}})
	ds = sqltest.Receive(t, c, 3)
	require.Len(t, ds, 3)
	return s, c, ds, lost
}

// A renewal commits, but its caller times out. The acks must find the rows by the new tokens.
func TestRenewal_LostReplyKeepsLeases(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onFakeClock(t, func(t *testing.T, db *DB) {
		s, c, ds, lost := claimWithLateCommit(t, db, 2*time.Second)
		s.next.Store(true)
		require.NoError(t, (<-s.commits)())
		time.Sleep(time.Second) // the renewal times out after a quarter of the lease
		for _, err := range sqltest.SettleAll(c, ack, ds...) {
			require.NoError(t, err)
		}
		assert.Zero(t, lost.Load())
	})
}

func TestSettle_LateCommitIsNoLostLease(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onFakeClock(t, func(t *testing.T, db *DB) {
		s, c, ds, lost := claimWithLateCommit(t, db, time.Minute)
		s.next.Store(true)
		for _, err := range sqltest.SettleOnce(c, ack, ds...) {
			require.ErrorContains(t, err, "another session")
		}
		require.NoError(t, (<-s.commits)())
		for _, err := range sqltest.SettleAll(c, ack, ds...) {
			require.NoError(t, err)
		}
		assert.Zero(t, lost.Load())
	})
}

// A slow trigger, not a lock, makes the first tries time out.
func TestSettle_RetriesAfterTimeout(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onFakeClock(t, func(t *testing.T, db *DB) {
		c, ds, lost, foreign := claimWithForeignLock(t, db, 4, leasedFor(time.Minute))
		require.NoError(t, foreign.Rollback(t.Context()))
		sqltest.Exec(t, &db.db, `CREATE SEQUENCE tries;
		CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF nextval('tries') <= 3 THEN PERFORM pg_sleep(60); END IF; RETURN OLD; END $$;
		CREATE TRIGGER linger BEFORE DELETE ON jobs FOR EACH ROW WHEN (OLD.id = 3) EXECUTE FUNCTION linger()`)
		assert.Equal(t, make([]error, 4), sqltest.SettleAll(c, ack, ds...))
		assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
		assert.Zero(t, lost.Load())
	})
}

func TestRenewal_RejectionLosesOnlyOneLease(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onFakeClock(t, func(t *testing.T, db *DB) {
		sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
		c, ds, lost, foreign := claimWithForeignLock(t, db, 4, leasedFor(time.Second))
		require.NoError(t, foreign.Rollback(t.Context()))
		sqltest.Exec(t, &db.db, `CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF OLD.id = 3 THEN RAISE EXCEPTION 'not this one'; END IF; RETURN NEW; END $$`)
		sqltest.Exec(t, &db.db, "CREATE TRIGGER refuse BEFORE UPDATE ON jobs FOR EACH ROW EXECUTE FUNCTION refuse()")
		require.Eventually(t, func() bool { return lost.Load() > 0 }, deadline, 10*time.Millisecond)
		for i, d := range ds {
			if i != 2 {
				require.NoError(t, sqltest.Settle(c, d, ack), i)
			}
		}
		assert.EqualValues(t, 1, lost.Load())
		sqltest.Exec(t, &db.db, "DROP TRIGGER refuse ON jobs")
		require.NoError(t, sqltest.Settle(c, ds[2], ack), "no other consumer has claimed the row")
	})
}

// After a lock conflict, a dead letter still stores its full cause, and a release still refunds its
// attempt.
func TestSettle_RetryAfterLockKeepsVerdictDetails(t *testing.T) {
	services.Extended(t)
	why := errors.New(strings.Repeat("why ", 50))
	for _, c := range []struct {
		verdict    settle.Verdict
		when, left string
	}{
		{settle.Verdict{Action: settle.ActionDeadLetter, Cause: why}, "length(NEW.cause) > 50", "dead 2 " + why.Error()},
		{settle.Verdict{Action: settle.ActionRelease}, "NEW.attempt < OLD.attempt", "main 1 "},
	} {
		t.Run(c.verdict.Action.String(), func(t *testing.T) {
			db := fresh(t, Options{})
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			sqltest.Exec(t, &db.db, "CREATE TABLE stats (n int); INSERT INTO stats VALUES (0)")
			sqltest.Exec(t, &db.db, `CREATE FUNCTION count_jobs() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
				IF `+c.when+` THEN PERFORM FROM stats FOR UPDATE NOWAIT; END IF; RETURN NEW; END $$;
				CREATE TRIGGER counts BEFORE UPDATE ON jobs FOR EACH ROW EXECUTE FUNCTION count_jobs()`)
			sqltest.Publish(t, q, "m")
			consumer := sqltest.Open(t, q, settle.Registration{MaxAttempts: 1, DeadLetter: "dead"})
			d := sqltest.Receive(t, consumer, 1)[0]
			foreign, err := db.Pool().Begin(t.Context())
			require.NoError(t, err)
			_, err = foreign.Exec(t.Context(), "SELECT FROM stats FOR UPDATE")
			require.NoError(t, err)
			assert.Error(t, sqltest.SettleOnce(consumer, c.verdict, d)[0])
			require.NoError(t, foreign.Rollback(t.Context()))
			require.NoError(t, sqltest.Settle(consumer, d, c.verdict))
			assert.Equal(t, c.left, sqltest.One[string](t, &db.db, "SELECT concat_ws(' ', queue, attempt, coalesce(cause, '')) FROM jobs"))
		})
	}
}
