package integration_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

// appTables lists the tables of an app, with the columns of an application's table of the same name.
var appTables = []struct{ name, columns string }{
	{"jobs", "queue varchar(20) DEFAULT 'main', payload text, created_at integer, processed_at integer DEFAULT 1"},
	{"schedules", "name varchar(20) DEFAULT 'weekly'"},
	{"settle_control", "parent varchar(20) DEFAULT 'queues', state text"},
	{"jobs_batches", "parent_id integer, finished_at integer DEFAULT 1"},
	{"jobs_batch_parts", "batch_id varchar(20) DEFAULT '1'"},
}

// plainDB is a database of an app or an inbox that runs no handler in a transaction.
type plainDB struct {
	inbox.DB[any]
	db *engine.Database
}

func (d plainDB) Database() *engine.Database { return d.db }

func (d plainDB) Queue(t sqlq.Table) *engine.Queue { return engine.NewQueue(d.db, t) }

// createForeignTable creates an application's table with one row. The result checks that the table is
// unchanged.
func createForeignTable(t *testing.T, db *engine.Database, name, columns string) (assertUnchanged func()) {
	sqltest.Exec(t, db, "CREATE TABLE "+name+" (id integer PRIMARY KEY, "+columns+")")
	sqltest.Exec(t, db, "INSERT INTO "+name+" (id) VALUES (1)")
	before := sqltest.DescribeTable(t, db, name)
	return func() {
		assert.Equal(t, before, sqltest.DescribeTable(t, db, name))
		assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM "+name), name)
	}
}

func assertNamesThePrefix(t *testing.T, err error, table string) {
	t.Helper()
	assert.ErrorAs(t, err, new(*settle.ConfigError), table)
	assert.ErrorContains(t, err, "app.Config.TablePrefix (command: -table-prefix)", table)
}

func TestAppMigrate_ChangesNothingIfANameIsTaken(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for _, foreign := range appTables {
			assertUnchanged := createForeignTable(t, db, foreign.name, foreign.columns)
			a := app.New(plainDB{db: db}, app.Config{Logger: sqltest.Quiet})
			assertNamesThePrefix(t, a.Migrate(t.Context()), foreign.name)
			assertUnchanged()
			sqltest.Exec(t, db, "DROP TABLE "+foreign.name)
		}
		for _, table := range appTables {
			assert.Empty(t, sqltest.DescribeTable(t, db, table.name))
		}
	})
}

func TestAppRun_NamesThePrefixIfANameIsTaken(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		db.Logger = sqltest.Quiet
		for _, foreign := range appTables {
			a := app.New(plainDB{db: db}, app.Config{Logger: sqltest.Quiet})
			require.NoError(t, a.Migrate(t.Context()))
			sqltest.Exec(t, db, "DROP TABLE "+foreign.name)
			assertUnchanged := createForeignTable(t, db, foreign.name, foreign.columns)
			queue := a.Queue("main", 1)
			a.Batches(queue)
			a.Schedule("report", schedule.Every(time.Hour), queue, func(time.Time) settle.Message { return settle.Message{} })

			ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
			assertNamesThePrefix(t, a.Runtime.Run(ctx), foreign.name)
			cancel()
			assertUnchanged()
			sqltest.Exec(t, db, "DROP TABLE "+foreign.name)
		}
	})
}

func TestMaintenance_LeavesAnApplicationTableAlone(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		ctx := t.Context()
		a := app.New(plainDB{db: db}, app.Config{Logger: sqltest.Quiet})
		jobs := engine.NewQueue(db, sqlq.Jobs("jobs", "main"))
		box := outbox.New(jobs, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
		marks := inbox.New[any](plainDB{db: db}, inbox.Options{Consumer: "billing", Logger: sqltest.Quiet})
		batches := batch.New(sqltest.Create(t, db, sqlq.Jobs("work", "main")), batch.Options{})
		purge := func(purge func(context.Context, time.Duration) (int64, error)) func(context.Context) error {
			return func(ctx context.Context) error {
				_, err := purge(ctx, 0)
				return err
			}
		}
		forget := func(ctx context.Context) error { return a.Scheduler.Forget(ctx, "entry") }
		pause := func(ctx context.Context) error { return a.Control.Pause(ctx, "jobs/main") }
		for _, c := range []struct {
			name, columns string
			calls         []func(context.Context) error
		}{
			{"jobs", appTables[0].columns, calls(jobs.CreateTable, purge(jobs.Purge))},
			{"schedules", appTables[1].columns, calls(a.Scheduler.CreateTable, forget)},
			{"settle_control", appTables[2].columns, calls(a.Control.CreateTable, pause)},
			{"work_batch_parts", appTables[4].columns, calls(batches.CreateTable, purge(batches.Purge))},
			{"inbox", "consumer varchar(20) DEFAULT 'billing'", calls(marks.CreateTable, purge(marks.Purge))},
			{"outbox", "payload text, processed_at integer DEFAULT 1", calls(box.CreateTable, purge(box.Purge))},
		} {
			assertUnchanged := createForeignTable(t, db, c.name, c.columns)
			for _, call := range c.calls {
				assertNamesThePrefix(t, call(ctx), c.name)
			}
			assertUnchanged()
		}
		assert.Empty(t, sqltest.DescribeTable(t, db, "outbox_relay"))

		sqltest.Exec(t, db, "DROP TABLE work_batches")
		assertUnchanged := createForeignTable(t, db, "work_batches", appTables[3].columns)
		assertNamesThePrefix(t, purge(batches.Purge)(ctx), "work_batches")
		assertUnchanged()

		sqltest.Exec(t, db, "DROP TABLE outbox")
		assertUnchanged = createForeignTable(t, db, "outbox_relay", "state varchar(20) DEFAULT 'done', due_at integer DEFAULT 1")
		assert.ErrorContains(t, box.CreateTable(ctx), "set Side to another name")
		assert.Error(t, purge(box.Purge)(ctx))
		assertUnchanged()
	})
}

func calls(all ...func(context.Context) error) []func(context.Context) error { return all }
