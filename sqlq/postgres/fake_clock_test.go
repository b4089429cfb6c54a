package postgres

import (
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// onFakeClock runs a test on the fake clock, with a DB like that of fresh. Statements take no time,
// however slow the machine is, unless they call pg_sleep or wait for a lock.
func onFakeClock(t *testing.T, test func(t *testing.T, db *DB)) {
	t.Helper()
	onFakeClockWith(t, Options{}, test)
}

// onFakeClockWith is onFakeClock with options other than Notify.
func onFakeClockWith(t *testing.T, o Options, test func(t *testing.T, db *DB)) {
	t.Helper()
	h := newHome(t, services.Postgres)
	schema := fakeclock.Install(t, h.url, h.schema)
	fakeclock.Test(t, func(t *testing.T) {
		clock := schema.Start(t)
		// Open cannot take a dialer, so its pools are replaced before they connect.
		attach := func(unused *pgxpool.Pool) *pgxpool.Pool {
			unused.Close()
			config := unused.Config()
			clock.Attach(config.ConnConfig, fakeclock.Fault{})
			p, err := pgxpool.NewWithConfig(t.Context(), config)
			require.NoError(t, err)
			return p
		}
		db := h.open(t, o)
		db.pool = attach(db.pool)
		db.appPool = attach(db.appPool)
		db.failover.watch(db.pool, db.appPool)
		db.setUp(o)
		sqltest.FailOnFallback(t, &db.db)
		test(t, db)
	})
}

// inFormOnFakeClock is inForm on the fake clock.
func inFormOnFakeClock(t *testing.T, f sqlq.Form, change func(*sqlq.Table), test func(t *testing.T, db *DB, q *Queue)) {
	t.Helper()
	table := sqltest.In(sqlq.Standard("jobs", "main"), f)
	if change != nil {
		change(&table)
	}
	onFakeClock(t, func(t *testing.T, db *DB) { test(t, db, newQueue(t, db, table)) })
}

// eachFormOnFakeClock is eachForm on the fake clock.
func eachFormOnFakeClock(t *testing.T, test func(t *testing.T, db *DB, q *Queue)) {
	eachFormOnFakeClockIn(t, extendedLocks, test)
}

// eachFormOnFakeClockIn is like eachFormOnFakeClock, with other tiers for the forms.
func eachFormOnFakeClockIn(t *testing.T, tiers services.Tiers, test func(t *testing.T, db *DB, q *Queue)) {
	for _, f := range forms() {
		t.Run(sqltest.FormName(f), func(t *testing.T) {
			tiers.Declare(t, sqltest.FormName(f))
			t.Parallel()
			inFormOnFakeClock(t, f, nil, test)
		})
	}
}
