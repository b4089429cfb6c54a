package integration_test

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var (
	singleAttempt = settle.Options{MaxAttempts: 1, MaxCrashes: 3, DeadLetter: "main.dead", Timeout: 10 * time.Second}
	singlePayout  = job.Define[int]("single payout", job.MaxAttempts(1))
)

const countInterrupted = "SELECT count(*) FROM jobs WHERE queue = 'main.dead' AND cause LIKE '%was interrupted%'"

// crashAfterClaim leaves the n rows of q as a crash does.
func crashAfterClaim(t *testing.T, q *engine.Queue, n int) {
	t.Helper()
	c, err := q.Open(t.Context(), sqltest.Registration(countingCrashes))
	require.NoError(t, err)
	receiveAll(t, c, n)
	sqltest.Exec(t, q.Database(), expireLeases)
	require.NoError(t, c.Close(t.Context()))
}

func TestOneStart_TransactionalHandlerRunsAgain(t *testing.T) {
	t.Parallel()
	inTx := job.Define[int]("transactional payout", job.MaxAttempts(1))
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			db, handleTx := openTx(t, kind)
			q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
			publishKeyed(t, q, "", inTx.Name(), "1")
			publishKeyed(t, q, "", singlePayout.Name(), "2")
			publishKeyed(t, q, "", "", "3")
			crashAfterClaim(t, q, 3)

			ran := make(chan string, 3)
			work := func(_ context.Context, _ int, d *settle.Delivery) error {
				ran <- string(d.Body)
				return nil
			}
			router := job.NewTxRouter[engine.Execer]()
			job.WorkTx(router, inTx, func(ctx context.Context, _ engine.Execer, n int, d *settle.Delivery) error { return work(ctx, n, d) })
			singlePayout.Work(router, work) // it has no transaction
			router.Untyped = settle.FromError(func(ctx context.Context, d *settle.Delivery) error { return work(ctx, 0, d) }, settle.Backoff{})
			sqltest.Serve(t, func(rt *settle.Runtime) { handleTx(rt, q.Table(), router.Handler(), singleAttempt) })
			assert.ElementsMatch(t, []string{"1", "3"}, take(t, ran, 2))
			sqltest.Eventually(t, db, 1, countInterrupted)
			assert.Empty(t, ran)
		})
	}
}

func TestOneStart_InboxHandlerRunsAgain(t *testing.T) {
	t.Parallel()
	db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	q := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	box := inbox.New(db, inbox.Options{Consumer: "payouts"})
	require.NoError(t, box.CreateTable(t.Context()))
	sqltest.Publish(t, q, "a")
	crashAfterClaim(t, q, 1)
	ran := make(chan string, 1)
	sqltest.Serve(t, func(rt *settle.Runtime) {
		box.Handle(rt, q, func(_ context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome {
			ran <- string(d.Body)
			return settle.Ack()
		}, singleAttempt)
	})
	assert.Equal(t, []string{"a"}, take(t, ran, 1))
}

func TestOneStart_SurvivesAWorkerThatLacksTheType(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		publishKeyed(t, q, "", singlePayout.Name(), "1")
		crashAfterClaim(t, q, 1)
		router := job.NewRouter()
		o := settle.Options{MaxAttempts: 5, MaxCrashes: 3, DeadLetter: "main.dead"}
		stop := sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(q, router.Handler(), o) })
		sqltest.Eventually(t, db, 1, "SELECT count(*) FROM jobs WHERE locked_until IS NULL")
		require.NoError(t, stop())
		require.NoError(t, q.Reschedule(t.Context(), "1", 0))

		singlePayout.Work(router, func(context.Context, int, *settle.Delivery) error { return nil })
		sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(q, router.Handler(), o) })
		sqltest.Eventually(t, db, 1, countInterrupted)
	})
}

func TestOneStart_ExpiryDoesNotHideAnInterruption(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		_, err := singlePayout.Enqueue(t.Context(), q, 1, job.Expires(time.Hour))
		require.NoError(t, err)
		crashAfterClaim(t, q, 1)
		sqltest.Exec(t, db, "UPDATE jobs SET expires_at = created_at")
		router := job.NewRouter()
		singlePayout.Work(router, func(context.Context, int, *settle.Delivery) error { return nil })
		sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Handle(q, router.Handler(), settle.Options{MaxAttempts: 5, MaxCrashes: 3, DeadLetter: "main.dead"})
		})
		sqltest.Eventually(t, db, 1, countInterrupted)
	})
}

func TestOneStart_ShutdownReleasesAnUnstartedRow(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		publishKeyed(t, q, "account", "", "running", "waiting")
		ran := make(chan string, 2)
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.DrainTimeout = time.Millisecond
			rt.Handle(q, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				ran <- string(d.Body)
				<-ctx.Done()
				return settle.Retry(ctx.Err())
			}, settle.Options{Workers: 2, MaxAttempts: 1, DeadLetter: "main.dead", Lane: func(d *settle.Delivery) string { return d.Key }})
		})
		require.Equal(t, []string{"running"}, take(t, ran, 1))
		sqltest.Eventually(t, db, 2, "SELECT count(*) FROM jobs WHERE locked_until IS NOT NULL")
		require.NoError(t, stop())
		assert.Equal(t, 1, sqltest.One[int](t, db, countInterrupted))
		assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main' AND attempt = 1 AND locked_until IS NULL"))
	})
}

func TestOneStart_SyncsItsClaimOnSQLite(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		queueLimit int
		jobType    string
		synced     bool
	}{
		"limit of the queue": {1, "", true},
		"limit of the type":  {5, singlePayout.Name(), true},
		"higher limit":       {5, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			db := open(t, sqltest.SQLite)
			q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
			publishKeyed(t, q, "", c.jobType, "1")
			sqltest.Exec(t, db, "CREATE TABLE writes (synchronous INTEGER)")
			sqltest.Exec(t, db, "CREATE TRIGGER watch AFTER UPDATE ON jobs BEGIN INSERT INTO writes SELECT synchronous FROM pragma_synchronous; END")
			synced := make(chan bool, 1)
			work := func(context.Context, *settle.Delivery) error {
				const full = "2"
				synced <- sqltest.One[int](t, db, "SELECT count(*) FROM writes WHERE synchronous = "+full) > 0
				return nil
			}
			router := &job.Router{Untyped: settle.FromError(work, settle.Backoff{})}
			singlePayout.Work(router, func(ctx context.Context, _ int, d *settle.Delivery) error { return work(ctx, d) })
			sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Handle(q, router.Handler(), settle.Options{MaxAttempts: c.queueLimit, DeadLetter: "main.dead"})
			})
			sqltest.Eventually(t, db, 0, "SELECT count(*) FROM jobs")
			assert.Equal(t, c.synced, <-synced)
		})
	}
}

func TestOneStart_WaitsUntilItsClaimIsSynced(t *testing.T) {
	t.Parallel()
	for name, jobType := range map[string]string{"limit of the queue": "", "limit of the type": singlePayout.Name()} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := open(t, sqltest.SQLite)
			q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
			publishKeyed(t, q, "", jobType, "1")
			sqltest.Exec(t, db, "CREATE TRIGGER unsynced BEFORE UPDATE ON jobs WHEN NEW.attempt > 2 BEGIN SELECT RAISE(ABORT, 'disk error'); END")
			snoozes := make(chan int, 1)
			work := func(_ context.Context, d *settle.Delivery) error {
				snoozes <- d.Snoozes
				return nil
			}
			router := &job.Router{Untyped: settle.FromError(work, settle.Backoff{})}
			singlePayout.Work(router, func(ctx context.Context, _ int, d *settle.Delivery) error { return work(ctx, d) })
			sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(q, router.Handler(), singleAttempt) })
			sqltest.Eventually(t, db, 0, "SELECT count(*) FROM jobs WHERE snoozes = 0")
			sqltest.Exec(t, db, "DROP TRIGGER unsynced")
			sqltest.Eventually(t, db, 0, "SELECT count(*) FROM jobs")
			assert.Positive(t, <-snoozes)
		})
	}
}

func TestOneStart_ShutdownKeepsARejectedAckFromRunningAgain(t *testing.T) {
	t.Parallel()
	for name, maxCrashes := range map[string]int{"with MaxCrashes": 3, "without": 0} {
		t.Run(name, func(t *testing.T) {
			db := open(t, sqltest.SQLite)
			q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
			sqltest.Exec(t, db, "CREATE TABLE closed (id int)")
			sqltest.Exec(t, db, "CREATE TRIGGER keep BEFORE DELETE ON jobs WHEN EXISTS (SELECT 1 FROM closed) BEGIN SELECT RAISE(ABORT, 'closed'); END")
			publishKeyed(t, q, "", singlePayout.Name(), "1")
			ran := make(chan string, 2)
			router := job.NewRouter()
			singlePayout.Work(router, func(ctx context.Context, _ int, d *settle.Delivery) error {
				ran <- string(d.Body)
				return nil
			})
			serve := func() func() error {
				return sqltest.Serve(t, func(rt *settle.Runtime) {
					rt.Handle(q, router.Handler(), settle.Options{MaxAttempts: 5, MaxCrashes: maxCrashes, DeadLetter: "main.dead"})
				})
			}
			sqltest.Exec(t, db, "INSERT INTO closed VALUES (1)")
			stop := serve()
			take(t, ran, 1)
			require.NoError(t, stop())

			sqltest.Exec(t, db, "DELETE FROM closed")
			serve()
			sqltest.Eventually(t, db, 0, "SELECT count(*) FROM jobs WHERE queue = 'main'")
			assert.Empty(t, ran)
			assert.Equal(t, 1, sqltest.One[int](t, db, countInterrupted))
		})
	}
}
