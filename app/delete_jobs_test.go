package app_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// beginTx begins an application's transaction. end commits it or rolls it back.
type beginTx func(t *testing.T) (tx engine.Execer, end func(commit bool))

func beginSQL(pool *sql.DB, execer func(*sql.Tx) engine.Execer) beginTx {
	return func(t *testing.T) (engine.Execer, func(bool)) {
		tx, err := pool.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		return execer(tx), func(commit bool) {
			if commit {
				require.NoError(t, tx.Commit())
			} else {
				require.NoError(t, tx.Rollback())
			}
		}
	}
}

// The pools have one connection, which the transaction holds.
func TestDeleteJobs_CoversTheTableInOneTransaction(t *testing.T) {
	t.Parallel()
	t.Run(sqltest.SQLite, func(t *testing.T) {
		db := openSQLite(t)
		deleteCustomer(t, db, db, beginSQL(db.SQL(), sqlite.Tx))
	})
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMariaDB.Declare(t, kind)
			dsn := sqltest.NewDatabase(t, kind)
			pool, err := sql.Open("mysql", dsn)
			require.NoError(t, err)
			defer pool.Close()
			pool.SetMaxOpenConns(1)
			wrapped, err := mysql.Wrap(pool, mysql.Options{})
			require.NoError(t, err)
			deleteCustomer(t, openMySQLAt(t, dsn), wrapped, beginSQL(pool, mysql.Tx))
		})
	}
	for _, driver := range []string{"pgx", "database/sql"} {
		t.Run(driver, func(t *testing.T) {
			dsn := sqltest.NewDatabase(t, sqltest.Postgres)
			db, err := postgres.Open(dsn, postgres.Options{MaxConns: 1})
			require.NoError(t, err)
			defer db.Close()
			begin := beginSQL(db.SQL(), postgres.SQLTx)
			if driver == "pgx" {
				begin = func(t *testing.T) (engine.Execer, func(bool)) {
					tx, err := db.Pool().Begin(t.Context())
					require.NoError(t, err)
					return postgres.Tx(tx), func(commit bool) {
						if commit {
							require.NoError(t, tx.Commit(t.Context()))
						} else {
							require.NoError(t, tx.Rollback(t.Context()))
						}
					}
				}
			}
			deleteCustomer(t, openPostgresAt(t, dsn), db, begin)
		})
	}
}

// deleteCustomer runs jobs on workers, and deletes them through admin.
func deleteCustomer[Q app.Queue](t *testing.T, workers, admin app.DB[Q], begin beginTx) {
	ctx := bounded(t)
	db := workers.Database()
	work := job.Define[string]("work")
	a, _ := migrated(t, workers, app.Config{})
	sqltest.Create(t, db, sqlq.Jobs("jobs_dead", "apart"))
	release := make(chan struct{})
	work.Work(a.Router, func(ctx context.Context, how string, _ *settle.Delivery) error {
		switch how {
		case "fail":
			return settle.Permanent(errors.New("rejected"))
		case "run":
			<-release
		}
		return nil
	})
	apart := app.With(settle.Options{DeadLetter: "table:jobs_dead"})
	for _, q := range []Q{a.Queue("emails", 2), a.Queue("apart", 1, apart), a.EnqueueOnly("elsewhere")} {
		for _, customer := range []string{"ann", "bob"} {
			_, err := work.EnqueueMany(ctx, q, []string{"succeed", "fail"}, job.Key(customer))
			require.NoError(t, err)
		}
	}
	_, err := work.Enqueue(ctx, a.EnqueueOnly("emails"), "run", job.Key("ann"))
	require.NoError(t, err)
	_, err = work.Enqueue(ctx, a.EnqueueOnly("emails"), "later", job.Key("bob"), job.Delay(time.Hour), job.UniqueFor("ann", time.Hour))
	require.NoError(t, err)
	start(t, a.Run)
	defer close(release)
	count := func(from string) int { return sqltest.One[int](t, db, "SELECT count(*) FROM "+from) }
	require.Eventually(t, func() bool {
		return count("jobs WHERE final_state IS NOT NULL") == 6 && count("jobs_dead") == 2 && count("jobs WHERE locked_until IS NOT NULL") == 1
	}, sqltest.Deadline, 10*time.Millisecond)

	b := app.New(admin, app.Config{})
	b.Queue("apart", 1, apart)
	for _, commit := range []bool{false, true} {
		require.Equal(t, 6, count("jobs WHERE msg_key = 'ann'"))
		tx, end := begin(t)
		require.NoError(t, b.EnqueueOnly("new").PublishIn(ctx, tx, settle.Message{Key: "ann"}))
		r, err := b.DeleteJobsIn(ctx, tx, sqlq.JobFilter{Key: "ann"})
		assert.ErrorIs(t, err, sqlq.ErrInFlight)
		assert.NotContains(t, err.Error(), "group", "the call concerns the whole table")
		assert.Equal(t, [2]int{7, 1}, [2]int{r.Done, r.Skipped})
		r, err = b.DeleteJobsIn(ctx, tx, sqlq.JobFilter{Key: "bob", State: sqlq.JobDead})
		assert.NoError(t, err)
		assert.Equal(t, 2, r.Done)
		end(commit)
	}
	assert.Equal(t, [2]int{1, 0}, [2]int{count("jobs WHERE msg_key = 'ann'"), count("jobs_dead")})

	for _, step := range []struct {
		filter sqlq.JobFilter
		want   int
	}{
		{sqlq.JobFilter{Key: work.UniqueKey("ann")}, 0}, // a held key is no job
		{sqlq.JobFilter{State: sqlq.JobWaiting}, 3},
		{sqlq.JobFilter{Key: "bob"}, 2},
	} {
		r, err := b.DeleteJobs(ctx, step.filter)
		assert.NoError(t, err)
		assert.Equal(t, step.want, r.Done, "%+v", step.filter)
	}
	assert.Equal(t, 1, count("jobs"), "the running job; a job that has not run takes its held key with it")
	_, err = b.DeleteJobsIn(ctx, nil, sqlq.JobFilter{Key: "ann"})
	assert.ErrorContains(t, err, "the transaction is nil")
}
