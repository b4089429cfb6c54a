package app_test

import (
	"context"
	"database/sql"
	"errors"
	"net/http"
	"os/exec"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestApp_ConnectsItsParts(t *testing.T) {
	t.Run("sqlite", func(t *testing.T) { testParts(t, openSQLite(t)) })
	t.Run("postgres", func(t *testing.T) {
		db, err := postgres.Open(sqltest.NewDatabase(t, sqltest.Postgres), postgres.Options{})
		require.NoError(t, err)
		defer db.Close()
		testParts(t, db)
	})
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			db, err := mysql.Open(sqltest.NewDatabase(t, kind), mysql.Options{})
			require.NoError(t, err)
			defer db.Close()
			testParts(t, db)
		})
	}
}

func testParts[Q app.Queue](t *testing.T, db app.DB[Q]) {
	a, log := migrated(t, db, app.Config{})
	emails := a.Queue("emails", 2)
	a.Schedule("digest", schedule.Every(time.Second), a.EnqueueOnly("digests"), greet.Periodic(nil))
	defer start(t, a.Run)()
	runJob(t, emails)
	assert.Contains(t, log.await(t, "queue settings"), "max_crashes=3")
	sqltest.Eventually(t, db.Database(), true, "SELECT count(*) > 0 FROM jobs WHERE queue = 'digests'")

	b, err := a.Batches(emails).Create(t.Context(), batch.OnFinish(greet, "done"))
	require.NoError(t, err)
	_, err = greet.Enqueue(t.Context(), b, "member")
	require.NoError(t, err)
	require.NoError(t, b.Close(t.Context()))
	sqltest.Eventually(t, db.Database(), 3, "SELECT count(processed_at) FROM jobs")

	awaitReady(t, a.Runtime)
	assert.HTTPSuccess(t, a.Health().ServeHTTP, http.MethodGet, "/readyz", nil)
	page := assert.HTTPBody(uitest.Local(a.UI()).ServeHTTP, http.MethodGet, "/settle/", nil)
	for _, text := range []string{"jobs/emails", "jobs/digests", "Schedules", "Batches", "Workers"} {
		assert.Contains(t, page, text)
	}
	assert.NotContains(t, page, "jobs/default")

	require.NoError(t, a.Control.Pause(t.Context(), "emails"))
	require.Eventually(t, func() bool { return a.Runtime.Status()[0].State == settle.StatePaused }, sqltest.Deadline, 5*time.Millisecond)
}

func TestRun_CreatesNoTable(t *testing.T) {
	db := openSQLite(t)
	a := app.New(db, app.Config{Logger: sqltest.Quiet})
	a.Queue("emails", 1)
	require.ErrorContains(t, a.Run(bounded(t)), "Migrate")
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM sqlite_master"))
}

func TestApp_JoinsAServiceThatWasAssembledByHand(t *testing.T) {
	db := openSQLite(t)
	emails := db.Queue(sqlq.Jobs("jobs", "emails"))
	limits := control.New(db, control.Options{})
	scheduler := &schedule.Scheduler{DB: db}
	require.NoError(t, errors.Join(emails.CreateTable(t.Context()), limits.CreateTable(t.Context()), scheduler.CreateTable(t.Context())))
	old := &settle.Runtime{Logger: sqltest.Quiet, Control: limits}
	old.Handle(emails, ack, settle.JobOptions(1, "emails.dead"))
	stopOld := start(t, old.Run)

	var log logLines
	a := app.New(db, app.Config{Logger: log.logger()})
	greet.Work(a.Router, succeed)
	runJob(t, a.Queue("emails", 1))
	start(t, a.Run)
	log.await(t, "job batches disabled")
	awaitReady(t, a.Runtime)
	stopOld()
	runJob(t, emails)
	assert.HTTPBodyNotContains(t, uitest.Local(a.UI()).ServeHTTP, http.MethodGet, "/", nil, "jobs_batches")

	withBatches := app.New(db, app.Config{Logger: sqltest.Quiet})
	withBatches.Batches(emails)
	assert.ErrorIs(t, withBatches.Run(bounded(t)), batch.ErrNoTable)
}

func TestBatches_AreCheckedRarelyUntilUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openSQLite(t)
		a, _ := migrated(t, db, app.Config{})
		counter := sqltest.Count(db.Database())
		start(t, a.Run)
		callsInAMinute := func() int64 {
			synctest.Wait()
			before := counter.Calls.Load()
			time.Sleep(time.Minute)
			return counter.Calls.Load() - before
		}
		unused := callsInAMinute()
		assert.Less(t, unused, int64(40))
		a.Batches(a.EnqueueOnly("emails"))
		assert.Greater(t, callsInAMinute(), unused+20)
	})
}

func TestQueue_DeletesCompletedJobsAndKeepsDeadLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openSQLite(t)
		run := func(enqueue bool) string {
			a, _ := migrated(t, db, app.Config{})
			report.Work(a.Router, func(context.Context, string, *settle.Delivery) error { return settle.Permanent(assert.AnError) })
			for _, q := range []*sqlite.Queue{a.Queue("a", 1), a.Queue("b", 1, app.KeepCompleted(app.Forever), app.KeepDead(time.Hour))} {
				if enqueue {
					_, err := greet.Enqueue(t.Context(), q, "")
					require.NoError(t, err)
					_, err = report.Enqueue(t.Context(), q, "")
					require.NoError(t, err)
				}
			}
			defer start(t, a.Run)()
			time.Sleep(5 * time.Second)
			return sqltest.One[string](t, db.Database(), "SELECT group_concat(queue, ' ' ORDER BY queue) FROM jobs")
		}
		assert.Equal(t, "a a.dead b b.dead", run(true))
		time.Sleep(6 * 24 * time.Hour)
		assert.Equal(t, "a a.dead b", run(false))
		time.Sleep(2 * 24 * time.Hour)
		assert.Equal(t, "a.dead b", run(false))
	})
}

func TestQueue_StartsAndStopsWhileRunning(t *testing.T) {
	a, log := migrated(t, openSQLite(t), app.Config{Table: sqlq.Jobs("tasks", "")})
	start(t, a.Run)
	awaitReady(t, a.Runtime)
	services := len(a.Runtime.Services())
	for range 2 {
		runJob(t, a.Queue("tenant", 1))
		require.NoError(t, a.StopQueue(t.Context(), "tenant"))
		assert.Empty(t, a.Runtime.Subscriptions())
		assert.Len(t, a.Runtime.Services(), services)
	}
	a.Queue("invalid", 0)
	assert.Contains(t, log.await(t, "queue or schedule not added"), "Workers")
}

func TestTransactionalHandlers_CommitOnlyWithTheAck(t *testing.T) {
	db := openSQLite(t)
	a, log := migrated(t, db, app.Config{})
	box := inbox.New(db, inbox.Options{Consumer: "billing"})
	require.NoError(t, a.Migrate(t.Context(), box.Migrations()))
	sqltest.Exec(t, db.Database(), "CREATE TABLE greetings (attempt int)")
	router := job.NewTxRouter[*sql.Tx]()
	job.WorkTx(router, greet, func(ctx context.Context, tx *sql.Tx, _ string, d *settle.Delivery) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO greetings VALUES (?)", d.Attempt)
		if d.Attempt == 1 {
			return assert.AnError
		}
		return err
	})
	fast := app.With(settle.Options{Backoff: settle.Backoff{Max: time.Millisecond}})
	emails := app.QueueTx(a, "emails", 1, sqlite.HandleTx, router.Handler(), fast)
	orders := new(settlemem.Broker).Queue("orders")
	app.ConsumeTx(a, orders, 1, box, router.Handler(), fast)
	start(t, a.Run)

	runJob(t, emails)
	_, err := greet.Enqueue(t.Context(), orders, "ann")
	require.NoError(t, err)
	require.NoError(t, orders.WaitEmpty(bounded(t)))
	assert.Equal(t, "2,2", sqltest.One[string](t, db.Database(), "SELECT group_concat(attempt) FROM greetings"))
	assert.Contains(t, log.await(t, "queue settings"), " timeout=10s")
}

func TestPackage_LinksNoDriver(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", ".").Output()
	require.NoError(t, err)
	require.Contains(t, string(out), "settleui")
	assert.NotRegexp(t, `pgx|mysql|sqlite|amqp|opentelemetry|os/signal`, string(out))
}
