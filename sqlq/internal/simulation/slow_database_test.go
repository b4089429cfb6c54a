package simulation

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
)

// The stall outlasts the lease, but nobody else claims the jobs. Job 0 finishes during the stall. Job 1
// keeps running, because the renewal that waits when its lease ends succeeds after the stall.
func TestStall_SparesHandlersWithoutCompetitor(t *testing.T) {
	services.Extended(t)
	const jobs = 2
	stall := fakeclock.Fault{Kind: fakeclock.Stall, From: claimTime + time.Second, Until: claimTime + 41*time.Second}
	work := func(ctx context.Context, n int) error {
		return sleep(ctx, [jobs]time.Duration{5 * time.Second, 45 * time.Second}[n])
	}
	t.Run("postgres", func(t *testing.T) {
		d := newDatabase(t, lease)
		fakeclock.Test(t, func(t *testing.T) {
			clock := d.Start(t)
			h := newHistory(t)
			q := app.New(wrap(t, d.newConfig(clock, fakeclock.Fault{})), app.Config{}).EnqueueOnly(queueName)
			drain(t, q, jobs, newReplica(wrap(t, d.newConfig(clock, stall)), h, 0, work))
			assertRanOnce(t, h, jobs)
		})
	})
	t.Run("mysql", func(t *testing.T) {
		d := newMySQL(t)
		fakeclock.Test(t, func(t *testing.T) {
			h := newHistory(t)
			q := app.New(d.open(t, fakeclock.Fault{}), app.Config{}).EnqueueOnly(queueName)
			drain(t, q, jobs, newReplica(d.open(t, stall), h, 0, work))
			assertRanOnce(t, h, jobs)
		})
	})
}

// A trigger makes every ack take three quarters of the lease.
func TestSlowTrigger_DoesNotPreventSettlement(t *testing.T) {
	services.Extended(t)
	t.Run("postgres", func(t *testing.T) {
		d := newDatabase(t, lease)
		fakeclock.Test(t, func(t *testing.T) {
			db := wrap(t, d.newConfig(d.Start(t), fakeclock.Fault{}))
			assertSettlesDespite(t, db.Database(), 4*time.Second, `
				CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(3); RETURN OLD; END $$;
				CREATE TRIGGER linger BEFORE DELETE ON slow FOR EACH ROW EXECUTE FUNCTION linger()`)
		})
	})
	t.Run("postgres with slow renewals", func(t *testing.T) {
		d := newDatabase(t, lease)
		fakeclock.Test(t, func(t *testing.T) {
			db := wrap(t, d.newConfig(d.Start(t), fakeclock.Fault{}))
			assertSettlesDespite(t, db.Database(), 4*time.Second, `
				CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(3); RETURN coalesce(NEW, OLD); END $$;
				CREATE TRIGGER linger BEFORE UPDATE OR DELETE ON slow FOR EACH ROW
					WHEN (OLD.locked_until IS NOT NULL) EXECUTE FUNCTION linger()`)
		})
	})
	t.Run("mysql", func(t *testing.T) { // in real time, because nothing can replace SLEEP
		db, err := mysql.Open(sqltest.NewDatabase(t, sqltest.MySQL), mysql.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		assertSettlesDespite(t, db.Database(), 2*time.Second, "CREATE TRIGGER linger BEFORE DELETE ON slow FOR EACH ROW DO SLEEP(1.5)")
	})
}

// The trigger imitates a counter whose lock is granted only to those who wait for over a second.
func TestContendedLock_DoesNotPreventSettlement(t *testing.T) {
	services.Extended(t)
	d := newDatabase(t, lease)
	fakeclock.Test(t, func(t *testing.T) {
		db := wrap(t, d.newConfig(d.Start(t), fakeclock.Fault{})).Database()
		holder, err := db.DB.Conn(t.Context())
		require.NoError(t, err)
		defer holder.Close()
		sqltest.Exec(t, db, "CREATE TABLE counter AS SELECT 0 AS n")
		_, err = holder.Exec(t.Context(), "SELECT pg_advisory_lock('counter'::regclass::oid::bigint)")
		require.NoError(t, err)
		assertSettlesDespite(t, db, 4*time.Second, `
			CREATE FUNCTION count_job() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
				IF current_setting('lock_timeout')::interval BETWEEN '1ms' AND '1s' THEN
					PERFORM pg_advisory_xact_lock('counter'::regclass::oid::bigint);
				END IF;
				RETURN OLD;
			END $$;
			CREATE TRIGGER count_job BEFORE DELETE ON slow FOR EACH ROW EXECUTE FUNCTION count_job()`)
	})
}

// assertSettlesDespite checks that the first attempt of a message is acked, in a table with a trigger.
func assertSettlesDespite(t *testing.T, db *engine.Database, lease time.Duration, trigger string) {
	q := sqltest.Create(t, db, sqltest.In(sqlq.Standard("slow", queueName), sqlq.Lease{For: lease}))
	sqltest.Exec(t, db, trigger)
	sqltest.Publish(t, q, "a")
	var attempts []int
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			attempts = append(attempts, d.Attempt)
			return settle.Ack()
		}, settle.Options{Workers: 1})
	})
	waitUntilEmpty(t, q, 250*time.Millisecond)
	require.NoError(t, stop())
	assert.Equal(t, []int{1}, attempts)
}
