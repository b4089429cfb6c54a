package app_test

import (
	"context"
	"database/sql"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestJobType_RaisesTheLimitsOfItsQueue(t *testing.T) {
	t.Run("sqlite", func(t *testing.T) {
		db := openSQLite(t)
		testRaisedLimits(t, db, sqlite.HandleTx, inbox.New(db, inbox.Options{Consumer: "test"}))
	})
	t.Run("postgres", func(t *testing.T) {
		db, err := postgres.Open(sqltest.NewDatabase(t, sqltest.Postgres), postgres.Options{})
		require.NoError(t, err)
		defer db.Close()
		testRaisedLimits[*postgres.Queue, pgx.Tx](t, db, postgres.HandleTx, inbox.New(db, inbox.Options{Consumer: "test"}))
	})
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			services.Extended(t)
			db, err := mysql.Open(sqltest.NewDatabase(t, kind), mysql.Options{})
			require.NoError(t, err)
			defer db.Close()
			testRaisedLimits(t, db, mysql.HandleTx, inbox.New(db, inbox.Options{Consumer: "test"}))
		})
	}
}

func testRaisedLimits[Q app.Queue, Tx any, H ~func(context.Context, Tx, *settle.Delivery) settle.Outcome](t *testing.T, db app.DB[Q],
	handleTx func(*settle.Runtime, Q, H, settle.Options) *settle.Subscription, box *inbox.Box[Tx],
) {
	a, log := migrated(t, db, app.Config{Table: longLease()})
	require.NoError(t, box.CreateTable(t.Context()))

	var runs atomic.Int32
	patient := job.Define[string]("patient", job.MaxAttempts(30), job.Backoff(settle.Backoff{Base: time.Microsecond, Max: time.Microsecond}))
	patient.Work(a.Router, func(context.Context, string, *settle.Delivery) error {
		runs.Add(1)
		return assert.AnError
	})
	plain := a.Queue("plain", 1)

	allowed := make(chan time.Duration, 1)
	measure := func(ctx context.Context, _ Tx, _ string, _ *settle.Delivery) error {
		deadline, _ := ctx.Deadline()
		allowed <- time.Until(deadline)
		return nil
	}
	long := job.Define[string]("long transaction", job.Timeout(3*time.Hour))
	short := job.Define[string]("short transaction")
	router := job.NewTxRouter[Tx]()
	job.WorkTx(router, long, measure)
	job.WorkTx(router, short, measure)
	anHour := app.With(settle.Options{Timeout: time.Hour})
	inTx := app.QueueTx(a, "transactional", 1, handleTx, H(router.Handler()), anHour)
	events := (&settlemem.Broker{Delay: settle.DelayBySource}).Queue("events")
	app.ConsumeTx(a, events, 1, box, router.Handler(), anHour)
	defer start(t, a.Run)()

	id, err := patient.Enqueue(t.Context(), plain, "")
	require.NoError(t, err)
	_, err = job.Wait[struct{}](bounded(t), plain, id)
	require.ErrorAs(t, err, new(*job.EndedError))
	assert.EqualValues(t, 30, runs.Load())

	for name, to := range map[string]settle.Publisher{"table": inTx, "inbox": events} {
		hours := func(typ *job.Type[string], options ...job.Option) time.Duration {
			_, err := typ.Enqueue(t.Context(), to, "", options...)
			require.NoError(t, err)
			select {
			case left := <-allowed:
				return left.Round(time.Hour)
			case <-bounded(t).Done():
				require.FailNow(t, "the job did not run", "%v", log.with(""))
				return 0
			}
		}
		assert.Equal(t, 3*time.Hour, hours(long), name)
		assert.Equal(t, time.Hour, hours(short), name)
		assert.Equal(t, 3*time.Hour, hours(long, job.TimeLimit(5*time.Hour)), "%s: a header cannot extend the transaction", name)
	}
}

// longLease returns a table whose lease allows a transaction of hours on SQLite.
func longLease() sqlq.Table {
	t := sqlq.Jobs("jobs", "")
	t.Form = sqlq.Lease{For: 8 * time.Hour}
	return t
}

func TestQueueTx_RejectsAJobTimeoutThatOutlastsSQLitesLease(t *testing.T) {
	a, _ := migrated(t, openSQLite(t), app.Config{})
	router := job.NewTxRouter[*sql.Tx]()
	report.Work(router, succeed)
	app.QueueTx(a, "reports", 1, sqlite.HandleTx, router.Handler())
	var config *settle.ConfigError
	require.ErrorAs(t, startError(t, a.Base), &config)
	assert.Equal(t, "job.Timeout", config.Setting)
}

// startError runs the app until it is ready or fails.
func startError(t *testing.T, b *app.Base) error {
	ctx, stop := context.WithCancel(bounded(t))
	defer stop()
	go func() {
		for b.Runtime.Ready() != nil && ctx.Err() == nil {
			time.Sleep(5 * time.Millisecond)
		}
		stop()
	}()
	return b.Run(ctx)
}
