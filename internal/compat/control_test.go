package compat

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func ack(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }

// In the release, "orders" had the dead-letter group "prüfung", and the SQL of "exports" moved finished
// rows to another group. The usual dead-letter group of "emails" needed no row.
func TestReleasedControl_KeepsTheUsesOfQueues(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			f := loadNamed(t, kind, "app-f1d89a7a", 20)
			ctl := control.New(f.db, control.Options{Logger: sqltest.Quiet})
			orders := engine.NewQueue(f.db.Database(), sqlq.Jobs("jobs", "orders"))
			directory := triage.NewDirectory(ctl)
			groups := directory.Groups(t.Context(), orders)
			require.NoError(t, directory.Err)
			assert.Equal(t, []string{"orders"}, groups.Owners["prüfung"])
			assert.Empty(t, groups.Owners["orders.dead"])
			assert.Equal(t, []string{"exports"}, groups.Owners["exports.dead"])
			assert.Equal(t, []string{"emails"}, groups.Owners["emails.dead"])
			assert.True(t, groups.MovesRows)

			rt := &settle.Runtime{Control: ctl, Logger: sqltest.Quiet}
			rt.Handle(orders, ack, settle.Options{MaxAttempts: 3, DeadLetter: "review"})
			stop := start(t, rt.Run)
			defer stop()
			require.EventuallyWithT(t, func(c *assert.CollectT) {
				uses, err := action.UsesOf(t.Context(), ctl)
				require.NoError(c, err)
				var deadLetters []string
				for _, use := range uses {
					if use.Queue == "jobs/orders" {
						deadLetters = append(deadLetters, use.DeadLetter)
					}
				}
				assert.Equal(c, []string{"review"}, deadLetters)
			}, sqltest.Deadline, 5*time.Millisecond, "a new consumer replaces the release's row")
		})
	}
}

// The release took three of the five tokens of a bucket that gains one token a day. The fake clock starts
// in 2000, so the row is from the future, and only its owed field shows that two tokens are left.
func TestReleasedControl_KeepsTheTokensOfARateAfterAClockStep(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			dsn, _ := restore(t, kind, "app-f1d89a7a")
			sqltest.OnFakeClock(t, kind, dsn, func(t *testing.T, connect func() *sqltest.ClockLine) {
				ctl := control.New(openLine(t, kind, connect()), control.Options{Logger: sqltest.Quiet, DisableReports: true})
				metered := new(settlemem.Broker).Queue("metered")
				require.NoError(t, metered.Publish(t.Context(), make([]settle.Message, 5)...))
				rt := &settle.Runtime{Control: ctl, Logger: sqltest.Quiet}
				sub := rt.Handle(metered, ack, settle.Options{})
				stop := start(t, rt.Run)
				defer stop()
				time.Sleep(5 * time.Second)
				assert.EqualValues(t, 2, sub.Status().Counts.Ack)
			})
		})
	}
}

// openLine opens a database on the fake clock until the test ends.
func openLine(t *testing.T, kind string, line *sqltest.ClockLine) control.DB {
	var db interface {
		control.DB
		Close() error
	}
	var err error
	switch kind {
	case sqltest.SQLite:
		db, err = sqlite.Open(line.DSN, sqlite.Options{})
	case sqltest.Postgres:
		db, err = postgres.Wrap(line.Pool, postgres.Options{})
	default:
		db, err = mysql.Open(line.DSN, mysql.Options{})
	}
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// The release paused a key, a job type and a header value. It enqueued a job with each, and then one with none.
func TestReleasedControl_KeepsPausedValues(t *testing.T) {
	eachWorkflowsFixture(t, func(t *testing.T, f fixture) {
		a := f.app()
		name := control.NameOf(a.Queue("tenants", 1))
		queue, err := a.Control.Queue(t.Context(), name)
		require.NoError(t, err)
		require.Equal(t, []control.KeyPause{
			{By: control.ByHeader("region"), Key: "eu", Until: time.Date(2126, 1, 2, 0, 0, 0, 0, time.UTC).Local()},
			{By: control.ByKey, Key: tenant},
			{By: control.ByType, Key: "export"},
		}, queue.KeyPauses)

		ran := make(chan string, 4)
		for _, jobType := range []*job.Type[string]{task, job.Define[string]("export")} {
			jobType.Work(a.Router, func(_ context.Context, argument string, _ *settle.Delivery) error {
				ran <- argument
				return nil
			})
		}
		next := func() string {
			select {
			case argument := <-ran:
				return argument
			case <-time.After(sqltest.Deadline):
				return "no job"
			}
		}
		stop := start(t, a.Run)
		defer stop()
		require.Equal(t, "free", next())
		for _, p := range queue.KeyPauses {
			require.NoError(t, a.Control.ResumeKey(t.Context(), name, p.By, p.Key))
		}
		assert.ElementsMatch(t, []string{"key", "type", "header"}, []string{next(), next(), next()})
	})
}
