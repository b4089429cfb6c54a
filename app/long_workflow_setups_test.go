package app_test

import (
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/postgres"
)

// checksAgain is longer than a worker remembers that it cannot use the table of steps.
const checksAgain = 1100 * time.Millisecond

func TestMigrations_AddTheTableOfStepsAfterAllOthers(t *testing.T) {
	db := openSQLite(t)
	a := app.New(db, app.Config{})
	appended := db.Queue(sqlq.Standard("other", "main")).Migrations()
	all, err := sqlq.Combine(append(a.Migrations(), appended)...)
	require.NoError(t, err)
	without := append(a.Migrations(), appended)
	without[0] = db.Queue(sqlq.Jobs("jobs", "default")).Migrations()
	applied, err := sqlq.Combine(without...)
	require.NoError(t, err)

	require.Len(t, a.Migrations(), 4)
	require.Len(t, all, len(applied)+1)
	for i, step := range applied {
		assert.Equal(t, []any{step.Version, step.Name}, []any{all[i].Version, all[i].Name})
	}
	assert.Equal(t, "jobs_steps", all[len(applied)].Name)
}

func TestLongWorkflow_UsesATableWithAPrefixAndTextIDs(t *testing.T) {
	table := sqlq.Jobs("tasks", "")
	table.IDType = "varchar(64)"
	eachFlows(t, app.Config{TablePrefix: "shop_", Table: table, KeepDead: time.Second}, func(t *testing.T, f *flows) {
		id := f.enqueue("kept", withRows(awaitsApproval(time.Hour)), job.ID("it's é"))
		f.enqueue("deleted", withRows(awaitsApproval(time.Hour)), job.ID("other"))
		f.start()
		sqltest.Eventually(t, f.db, int64(2), "SELECT count(*) FROM shop_tasks WHERE snoozes > 0")
		sqltest.Exec(t, f.db, "DELETE FROM shop_tasks WHERE id = 'other'")
		sqltest.Eventually(t, f.db, int64(3), "SELECT count(*) FROM shop_tasks_steps")
		require.NoError(t, approval.Send(t.Context(), f.main, id, "yes"))
		assert.Equal(t, "yes", f.result(id))
		_, err := f.deleteJobs(t.Context(), sqlq.JobFilter{RowID: id})
		require.NoError(t, err)
		assert.Zero(t, sqltest.One[int64](t, f.db, "SELECT count(*) FROM shop_tasks_steps"))
	})
}

// needsTheTable checks that a flow above the limit of the column fails with the reason, and can be resumed after fix.
func needsTheTable(t *testing.T, f *flows, reason string, fix func()) (id string) {
	medium := f.enqueue("medium", withRows(nil))
	id = f.enqueue("long", func(ctx context.Context, _ *settle.Delivery) (string, error) {
		return "done", storeSteps(ctx, "step ", 4, 300_000, new(atomic.Int64))
	})
	f.start()
	assert.Equal(t, "done", f.result(medium))
	cause := f.until(id, endedAs(sqlq.FinalDead)).Cause
	assert.Contains(t, cause, reason)
	assert.Contains(t, cause, "call App.Migrate")
	_, err := f.deleteJobs(t.Context(), sqlq.JobFilter{RowID: medium})
	require.NoError(t, err)

	fix()
	time.Sleep(checksAgain)
	require.NoError(t, f.main.Resume(t.Context(), id))
	assert.Equal(t, "done", f.result(id))
	assert.EqualValues(t, 4, f.rows(id))
	return id
}

func TestLongWorkflow_NeedsTheTableOfSteps(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		sqltest.Exec(t, f.db, "DROP TABLE jobs_steps")
		needsTheTable(t, f, "does not exist", func() { require.NoError(t, f.db.Migrate(t.Context(), engine.StepRowsMigrations(f.main))) })
	})
}

// restrictedFlows returns flows whose account has the privileges of the manual, and a function that runs a statement as
// the owner. In that statement, ACCOUNT stands for the account.
func restrictedFlows(t *testing.T, kind string, c app.Config) (f *flows, administer func(string)) {
	dsn := sqltest.NewDatabase(t, kind)
	var owner *flows
	var account string
	administer = func(text string) { sqltest.Exec(t, owner.db, strings.ReplaceAll(text, "ACCOUNT", account)) }
	grant := func() {
		t.Cleanup(func() { administer("DROP USER ACCOUNT") })
		for table := range strings.FieldsSeq("jobs jobs_steps jobs_children jobs_batches jobs_batch_parts schedules settle_control") {
			administer("GRANT SELECT, INSERT, UPDATE, DELETE ON " + table + " TO ACCOUNT")
		}
	}
	if kind != sqltest.Postgres {
		owner = newFlows(t, openMySQLAt(t, dsn), c)
		config, err := mysqldriver.ParseDSN(dsn)
		require.NoError(t, err)
		account = config.DBName
		administer("CREATE USER ACCOUNT IDENTIFIED BY 'settle'")
		grant()
		config.User, config.Passwd = account, "settle"
		return newFlows(t, openMySQLAt(t, config.FormatDSN()), c), administer
	}
	owner = newFlows(t, openPostgresAt(t, dsn), c)
	account = sqltest.One[string](t, owner.db, "SELECT current_schema()")
	administer("CREATE ROLE ACCOUNT LOGIN PASSWORD 'settle'")
	administer("GRANT USAGE ON SCHEMA ACCOUNT TO ACCOUNT")
	grant()
	t.Cleanup(func() {
		administer("REVOKE ALL ON ALL TABLES IN SCHEMA ACCOUNT FROM ACCOUNT")
		administer("REVOKE ALL ON SCHEMA ACCOUNT FROM ACCOUNT")
	})
	address, err := url.Parse(dsn)
	require.NoError(t, err)
	address.User = url.UserPassword(account, "settle")
	return newFlows(t, openPostgresAt(t, address.String()), c), administer
}

func TestLongWorkflow_NeedsPrivilegesOnTheTableOfSteps(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			f, administer := restrictedFlows(t, kind, app.Config{})
			administer("REVOKE INSERT, DELETE ON jobs_steps FROM ACCOUNT")
			id := needsTheTable(t, f, "lacks the INSERT privilege", func() { administer("GRANT INSERT, DELETE ON jobs_steps TO ACCOUNT") })

			administer("REVOKE DELETE ON jobs_steps FROM ACCOUNT")
			_, err := f.deleteJobs(t.Context(), sqlq.JobFilter{RowID: id})
			require.ErrorContains(t, err, "lacks the DELETE privilege")
			assert.Equal(t, sqlq.FinalSucceeded, f.get(id).Final)
		})
	}
}

func TestSweep_KeepsTheRowsOfJobsThatAPolicyHides(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	f, administer := restrictedFlows(t, sqltest.Postgres, app.Config{KeepDead: time.Second})
	id := f.enqueue("hidden", withRows(awaitsApproval(time.Hour)))
	f.start()
	f.until(id, isWaiting)
	administer("CREATE POLICY others ON jobs USING (id <> " + id + ")")
	administer("ALTER TABLE jobs ENABLE ROW LEVEL SECURITY")
	require.Eventually(t, func() bool { return len(f.log.with("enable row-level security on the table of steps")) > 0 }, sqltest.Deadline, 10*time.Millisecond)
	assert.EqualValues(t, 3, f.rows(id))
}

func TestLongWorkflow_RespectsThePacketLimit(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMariaDB.Declare(t, kind)
			t.Parallel()
			config, err := mysqldriver.ParseDSN(sqltest.NewDatabase(t, kind))
			require.NoError(t, err)
			config.MaxAllowedPacket = 256 << 10
			db := openMySQLAt(t, config.FormatDSN())
			f := newFlows(t, db, app.Config{})
			sqltest.Exec(t, f.db, "DROP TABLE jobs_steps")
			moved := f.enqueue("moved", func(ctx context.Context, d *settle.Delivery) (string, error) {
				err := storeSteps(ctx, "in the column ", 5, 30_000, new(atomic.Int64))
				if err == nil {
					_, err = awaitsApproval(time.Hour)(ctx, d)
				}
				if err != nil {
					return "", err
				}
				return "done", storeSteps(ctx, "last ", 1, 150_000, new(atomic.Int64))
			})
			f.start()
			f.until(moved, isWaiting)
			require.NoError(t, f.db.Migrate(t.Context(), engine.StepRowsMigrations(f.main)))
			time.Sleep(checksAgain)
			require.NoError(t, approval.Send(t.Context(), f.main, moved, "yes"))
			assert.Equal(t, "done", f.result(moved))
			assert.EqualValues(t, 7, f.rows(moved))

			for name, step := range map[string]func(context.Context, func() string) (string, error){
				"Step": func(ctx context.Context, result func() string) (string, error) {
					return job.Step(ctx, "large", func(context.Context) (string, error) { return result(), nil })
				},
				"StepTx": func(ctx context.Context, result func() string) (string, error) {
					return job.StepTx(ctx, db, "large", func(context.Context, *sql.Tx) (string, error) { return result(), nil })
				},
			} {
				var calls atomic.Int64
				id := f.enqueue(name, func(ctx context.Context, _ *settle.Delivery) (string, error) {
					_, err := step(ctx, func() string {
						calls.Add(1)
						return strings.Repeat("x", 400_000)
					})
					assert.ErrorIs(t, err, job.ErrTooLarge, name)
					return "", err
				})
				assert.Contains(t, f.until(id, endedAs(sqlq.FinalDead)).Cause, "raise max_allowed_packet", name)
				assert.EqualValues(t, 1, calls.Load(), name)
				assert.Zero(t, f.rows(id), name)
			}
		})
	}
}

// commitsRowsWithItsWrites runs large transactional steps. Each function calls begin first.
func commitsRowsWithItsWrites[Tx any](t *testing.T, f *flows, db job.DB[Tx], begin func(context.Context, Tx) error) {
	var calls atomic.Int64
	id := f.enqueue("transactions", func(ctx context.Context, d *settle.Delivery) (string, error) {
		for i := range 3 {
			_, err := job.StepTx(ctx, db, fmt.Sprint("write ", i), func(ctx context.Context, tx Tx) ([]int, error) {
				calls.Add(1)
				return slices.Repeat([]int{i}, 3000), begin(ctx, tx)
			})
			if err != nil {
				return "", err
			}
		}
		return awaitsApproval(time.Hour)(ctx, d)
	})
	f.start()
	f.until(id, isWaiting)
	require.NoError(t, approval.Send(t.Context(), f.main, id, "yes"))
	assert.Equal(t, "yes", f.result(id))
	assert.EqualValues(t, 3, calls.Load())
	assert.EqualValues(t, 3, f.rows(id))
}

func TestStepTx_StoresLargeResultsInRows(t *testing.T) {
	t.Parallel()
	nothing := func(context.Context, *sql.Tx) error { return nil }
	t.Run(sqltest.SQLite, func(t *testing.T) {
		db := openSQLite(t)
		commitsRowsWithItsWrites(t, newFlows(t, db, app.Config{}), db, nothing)
	})
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMariaDB.Declare(t, kind)
			db := openMySQLAt(t, sqltest.NewDatabase(t, kind))
			commitsRowsWithItsWrites(t, newFlows(t, db, app.Config{}), db, nothing)
		})
	}
	t.Run("postgres, as a tenant without privileges", func(t *testing.T) {
		config, err := pgxpool.ParseConfig(sqltest.NewDatabase(t, sqltest.Postgres))
		require.NoError(t, err)
		config.MaxConns = 16
		config.PrepareConn = func(context.Context, *pgx.Conn) (bool, error) { return true, nil }
		pool, err := pgxpool.NewWithConfig(t.Context(), config)
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		db, err := postgres.Wrap(pool, postgres.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		f := newFlows(t, db, app.Config{})
		tenant := sqltest.One[string](t, f.db, "SELECT current_schema()")
		sqltest.Exec(t, f.db, "CREATE ROLE "+tenant+" ROLE CURRENT_USER")
		t.Cleanup(func() { sqltest.Exec(t, f.db, "DROP ROLE "+tenant) })
		commitsRowsWithItsWrites(t, f, db, func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "SET LOCAL ROLE "+tenant)
			return err
		})
	})
}
