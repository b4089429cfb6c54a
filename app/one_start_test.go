package app_test

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestMain(m *testing.M) {
	sqltest.Main(m, map[string]func([]string) error{"interrupted worker": runInterruptedWorker})
}

var (
	payout        = job.Define[string]("payout")
	singlePayout  = job.Define[string]("payout.single", job.MaxAttempts(1))
	patientPayout = job.Define[string]("payout.patient", job.MaxAttempts(2))
)

// payoutCases are the jobs of one interrupted worker. Each has its name as its argument.
var payoutCases = []struct {
	name, queue string
	jobType     *job.Type[string]
	options     []job.Option
	runsAgain   bool
}{
	{name: "limit of the type", queue: "default", jobType: singlePayout},
	{name: "limit of the job", queue: "default", jobType: payout, options: []job.Option{job.AttemptLimit(1)}},
	{name: "limit of the queue", queue: "single", jobType: payout},
	{name: "limit of the queue without a router", queue: "plain", jobType: payout},
	{name: "limit of the queue without MaxCrashes", queue: "uncounted", jobType: payout},
	{name: "limit of the type without MaxCrashes", queue: "uncounted types", jobType: singlePayout},
	{name: "higher limit of the job", queue: "default", jobType: singlePayout, options: []job.Option{job.AttemptLimit(2)}, runsAgain: true},
	{name: "higher limit of the type", queue: "single", jobType: patientPayout, runsAgain: true},
	{name: "default limit", queue: "default", jobType: payout, runsAgain: true},
}

// payoutApp consumes the queues of payoutCases.
type payoutApp struct {
	*app.Base
	db      *engine.Database
	queues  map[string]sqlq.Queue
	migrate func(context.Context, ...sqlq.Migrations) error
	close   func() error
}

type payFunc func(ctx context.Context, name string, d *settle.Delivery) error

func openPayoutApp(kind, url string, pay payFunc) (*payoutApp, error) {
	switch kind {
	case sqltest.SQLite:
		db, err := sqlite.Open(url, sqlite.Options{BusyTimeout: time.Minute})
		return newPayoutApp(db, db.Close, pay), err
	case sqltest.Postgres:
		db, err := postgres.Open(url, postgres.Options{})
		return newPayoutApp(db, db.Close, pay), err
	}
	db, err := mysql.Open(url, mysql.Options{})
	return newPayoutApp(db, db.Close, pay), err
}

func newPayoutApp[Q app.Queue](db app.DB[Q], closeDB func() error, pay payFunc) *payoutApp {
	a := app.New(db, app.Config{Logger: sqltest.Quiet})
	for _, jobType := range []*job.Type[string]{payout, singlePayout, patientPayout} {
		jobType.Work(a.Router, pay)
	}
	single := app.With(settle.Options{MaxAttempts: 1})
	plain := a.EnqueueOnly("plain")
	a.Consume(plain, 1, settle.FromError(func(ctx context.Context, d *settle.Delivery) error {
		name, err := payout.Decode(d)
		return errors.Join(err, pay(ctx, name, d))
	}, settle.Backoff{}), single)
	return &payoutApp{Base: a.Base, db: db.Database(), migrate: a.Migrate, close: closeDB, queues: map[string]sqlq.Queue{
		"default":         a.Queue("default", 4),
		"single":          a.Queue("single", 2, single),
		"plain":           plain,
		"uncounted":       a.Queue("uncounted", 1, app.With(settle.Options{MaxAttempts: 1, MaxCrashes: app.Off})),
		"uncounted types": a.Queue("uncounted types", 1, app.With(settle.Options{MaxCrashes: app.Off})),
	}}
}

// runInterruptedWorker starts payouts and never completes them. Its arguments are the kind of database,
// its address and the interruption.
func runInterruptedWorker(args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	a, err := openPayoutApp(args[0], args[1], func(ctx context.Context, name string, _ *settle.Delivery) error {
		fmt.Println(name)
		if args[2] == "deploy that is ignored" {
			select {}
		}
		<-ctx.Done()
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	a.Runtime.DrainTimeout = time.Millisecond
	err = a.Run(ctx)
	// The app's services can also miss a deadline of a millisecond.
	if _, unfinished := errors.AsType[*settle.DrainError](err); unfinished || errors.Is(err, settle.ErrDraining) {
		return nil
	}
	return err
}

func TestAttemptLimitOfOne_DeadLettersAnInterruptedJob(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		for _, interruption := range []string{"kill", "deploy", "deploy that is ignored"} {
			t.Run(kind+" "+interruption, func(t *testing.T) {
				if kind != sqltest.SQLite {
					services.Extended(t)
				}
				t.Parallel()
				testInterruptedPayouts(t, kind, interruption)
			})
		}
	}
}

func testInterruptedPayouts(t *testing.T, kind, interruption string) {
	url := sqltest.NewDatabase(t, kind)
	paid := make(chan string, 2*len(payoutCases))
	a, err := openPayoutApp(kind, url, func(_ context.Context, name string, _ *settle.Delivery) error {
		paid <- name
		return nil
	})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, a.close()) })
	require.NoError(t, a.migrate(t.Context()))
	ids := make([]string, len(payoutCases))
	for i, c := range payoutCases {
		ids[i], err = c.jobType.Enqueue(t.Context(), a.queues[c.queue], c.name, c.options...)
		require.NoError(t, err)
	}

	worker := sqltest.Spawn(t, "interrupted worker", kind, url, interruption)
	require.Len(t, worker.Lines(len(payoutCases)), len(payoutCases))
	if interruption == "kill" {
		worker.Kill()
	} else {
		require.NoError(t, worker.Stop())
	}
	// End the leases. On a loaded machine, a deploy can leave some too.
	sqltest.Exec(t, a.db, "UPDATE jobs SET locked_until = created_at, retry_after = created_at WHERE locked_until IS NOT NULL")

	start(t, a.Run)
	var want, got []string
	for i, c := range payoutCases {
		_, err := job.Wait[struct{}](bounded(t), a.queues[c.queue], ids[i])
		var ended *job.EndedError
		if c.runsAgain {
			assert.NoError(t, err, c.name)
			want = append(want, c.name)
		} else if assert.ErrorAs(t, err, &ended, c.name) {
			assert.Equal(t, sqlq.FinalDead, ended.State, c.name)
			assert.Contains(t, ended.Cause, "interrupted", c.name)
		}
	}
	for len(paid) > 0 {
		got = append(got, <-paid)
	}
	require.ElementsMatch(t, want, got)

	queue := a.queues["single"]
	redriven, err := deadletter.Redrive(t.Context(), queue.(deadletter.Source).DeadLetters("single.dead"), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	require.Equal(t, 1, redriven.Done)
	_, err = job.Wait[struct{}](bounded(t), queue, ids[2])
	require.NoError(t, err)
	assert.Equal(t, payoutCases[2].name, <-paid, "a redrive allows another start")
}
