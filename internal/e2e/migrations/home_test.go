//go:build !basic

package migrations

import (
	"database/sql"
	"regexp"
	"testing"

	"github.com/golang-migrate/migrate/v4"
	"github.com/golang-migrate/migrate/v4/database/pgx/v5"
	"github.com/golang-migrate/migrate/v4/source/iofs"
	"github.com/pressly/goose/v3"
	"github.com/pressly/goose/v3/database"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

var (
	formats = map[string]sqlq.Tool{"goose": sqlq.Goose, "golang-migrate": sqlq.GolangMigrate}

	standardTable = sqlq.Standard("jobs", "main")
	jobsTable     = sqlq.Jobs("jobs", "main")
)

// fifo returns a FIFO queue in the same table.
func fifo(t sqlq.Table) sqlq.Table {
	t.GroupValue = "ordered"
	t.FIFO = true
	t.Priority = ""
	return t
}

func eachDatabase(t *testing.T, test func(t *testing.T, kind string)) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB, sqltest.SQLite} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			test(t, kind)
		})
	}
}

// home is an empty database that belongs to one test.
type home struct {
	t        *testing.T
	kind, at string
	db       *sql.DB // for migration tools
	standard *engine.Queue
}

func newHome(t *testing.T, kind string) *home {
	h := &home{t: t, kind: kind, at: sqltest.NewDatabase(t, kind)}
	h.db, h.standard = open(t, kind, h.at)
	return h
}

func (h *home) queue(table sqlq.Table) *engine.Queue {
	return engine.NewQueue(h.standard.Database(), table)
}

func (h *home) outbox() *outbox.Box {
	return outbox.New(h.standard, outbox.Standard("outbox"), outbox.Options{})
}

// allTables returns the migrations of every kind of table, and of a second queue in the job table.
func (h *home) allTables() []sqlq.Migrations {
	return []sqlq.Migrations{
		h.queue(jobsTable).Migrations(),
		batch.New(h.queue(jobsTable), batch.Options{}).Migrations(),
		h.outbox().Migrations(),
		inbox.New[any](inboxDB{db: h.standard.Database()}, inbox.Options{Consumer: "billing"}).Migrations(),
		(&schedule.Scheduler{DB: h.standard}).Migrations(),
		control.New(h.standard, control.Options{}).Migrations(),
		h.queue(fifo(jobsTable)).Migrations().AddedAfter(11600116),
	}
}

// inboxDB describes a database to an inbox that runs no handler.
type inboxDB struct {
	inbox.DB[any]
	db *engine.Database
}

func (d inboxDB) Database() *engine.Database { return d.db }

// schemaPrefix matches the schema in an index definition, which differs between homes.
var schemaPrefix = regexp.MustCompile(` ON \w+\.`)

// schema returns the columns, indexes and options of each table of allTables that exists.
func (h *home) schema() map[string][]string {
	all := map[string][]string{}
	for _, table := range []string{"jobs", "jobs_batches", "jobs_batch_parts", "outbox", "outbox_relay", "outbox_receipts", "inbox", "schedules", "settle_control"} {
		for _, line := range sqltest.DescribeTable(h.t, h.standard.Database(), table) {
			all[table] = append(all[table], schemaPrefix.ReplaceAllString(line, " ON "))
		}
	}
	return all
}

func combine(t *testing.T, tables ...sqlq.Migrations) sqlq.Migrations {
	all, err := sqlq.Combine(tables...)
	require.NoError(t, err)
	return all
}

func lastVersion(all sqlq.Migrations) int { return all[len(all)-1].Version }

func (h *home) goose(db *sql.DB, all sqlq.Migrations, options ...goose.ProviderOption) *goose.Provider {
	store, err := database.NewStore(gooseDialects[h.kind], "settle_migrations")
	require.NoError(h.t, err)
	provider, err := goose.NewProvider("", db, all.FS(sqlq.Goose), append(options, goose.WithStore(store))...)
	require.NoError(h.t, err)
	return provider
}

// up applies the pending steps of a set with a tool.
func (h *home) up(format sqlq.Tool, db *sql.DB, all sqlq.Migrations) error {
	tool, _ := toolFor(h.t, h.kind, format, db, all, 0)
	return tool.up()
}

func newMultiStatementMigrate(t *testing.T, db *sql.DB, steps sqlq.Migrations) *migrate.Migrate {
	source, err := iofs.New(steps.FS(sqlq.GolangMigrate), ".")
	require.NoError(t, err)
	driver, err := pgx.WithInstance(db, &pgx.Config{MultiStatementEnabled: true, MultiStatementMaxSize: pgx.DefaultMultiStatementMaxSize})
	require.NoError(t, err)
	m, err := migrate.NewWithInstance("iofs", source, "pgx5", driver)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = m.Close() })
	return m
}
