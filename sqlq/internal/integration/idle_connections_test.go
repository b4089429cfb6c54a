package integration_test

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

var digest = job.Define[struct{}]("digest")

// pooledDB is a DB from Open with its default settings.
type pooledDB interface {
	Database() *engine.Database
	SQL() *sql.DB
	Close() error
}

// jitteredDB delays each call by up to a millisecond. On a fake clock, queries take no time, so all
// periodic tasks would otherwise run at the same instants.
type jitteredDB struct{ engine.DB }

func jitter() { time.Sleep(rand.N(time.Millisecond)) }

func (d jitteredDB) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	jitter()
	return d.DB.Query(ctx, text, args...)
}

func (d jitteredDB) Batch(ctx context.Context, steps []engine.Step) error {
	jitter()
	return d.DB.Batch(ctx, steps)
}

// fillPools holds 16 connections of each pool at the same time.
func fillPools(t *testing.T, db pooledDB) {
	for range 16 {
		own, err := db.Database().DB.Conn(t.Context())
		require.NoError(t, err)
		defer own.Close()
		app, err := db.SQL().Conn(t.Context())
		require.NoError(t, err)
		defer app.Close()
	}
}

// The process has the services of docs/production.md. Its clock is fake, which rules out Notify, so the
// limit is 4 less the listening connection.
func TestIdleProcess_KeepsFewConnections(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			url := sqltest.NewDatabase(t, kind)
			synctest.Test(t, func(t *testing.T) {
				var db pooledDB
				var err error
				count := "SELECT count(*) FROM information_schema.PROCESSLIST WHERE db = DATABASE()"
				if kind == sqltest.Postgres {
					count = "SELECT count(*) FROM pg_stat_activity WHERE application_name = current_setting('application_name')"
					db, err = postgres.Open(fmt.Sprint(url, "&application_name=idle_", rand.Int()), postgres.Options{})
				} else {
					db, err = mysql.Open(url, mysql.Options{})
				}
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, db.Close()) })
				q := sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "main"))
				ctl := control.New(db, control.Options{})
				require.NoError(t, ctl.CreateTable(t.Context()))
				require.NoError(t, ctl.SetDefaultLimit(t.Context(), control.NameOf(q), control.Limit{Rate: 50}))
				scheduler := &schedule.Scheduler{DB: db, Entries: []schedule.Entry{
					{Name: "digest", When: schedule.Cron("0 7 * * *", "UTC"), To: q, Message: digest.Periodic(nil)},
				}}
				require.NoError(t, scheduler.CreateTable(t.Context()))
				plain := &engine.Database{DB: db.Database().DB}
				db.Database().DB = jitteredDB{plain.DB}
				sqltest.Serve(t, func(rt *settle.Runtime) {
					rt.Control = ctl
					rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.JobOptions(8, "main.dead"))
					rt.Add(scheduler, q.Retention(sqlq.Retention{KeepProcessed: time.Hour, KeepDead: time.Hour, DeadLetter: "main.dead"}))
				})
				for range 2 {
					fillPools(t, db)
					assert.Equal(t, 32, sqltest.One[int](t, plain, count))
					time.Sleep(time.Minute)
					synctest.Wait()
					open := sqltest.One[int](t, plain, count)
					for try := 0; open > 3 && try < 1000; try++ { // the server lists a closed session until it has ended
						open = sqltest.One[int](t, plain, count)
					}
					t.Log(open, "connections")
					assert.LessOrEqual(t, open, 3)
				}
			})
		})
	}
}
