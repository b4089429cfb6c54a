//go:build !basic

package migrations

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// onLog receives each line of a logger.
type onLog func(line string)

func (f onLog) Write(line []byte) (int, error) {
	f(string(line))
	return len(line), nil
}

// migrateAt calls Migrate as a new process would, on the servers with a pool of one connection.
func (h *home) migrateAt(ctx context.Context, at string, log onLog, sets ...sqlq.Migrations) (err error) {
	logger := sqltest.Quiet
	if log != nil {
		logger = slog.New(slog.NewTextHandler(log, nil))
	}
	var db interface {
		Migrate(context.Context, ...sqlq.Migrations) error
		Close() error
	}
	switch h.kind {
	case sqltest.Postgres:
		db, err = postgres.Open(at, postgres.Options{MaxConns: 1, Logger: logger})
	case sqltest.SQLite:
		db, err = sqlite.Open(at, sqlite.Options{Logger: logger})
	default:
		db, err = mysql.Open(at, mysql.Options{MaxConns: 1, Logger: logger})
	}
	if err != nil {
		return err
	}
	err = db.Migrate(ctx, sets...)
	return errors.Join(err, db.Close())
}

func (h *home) migrate(sets ...sqlq.Migrations) error {
	return h.migrateAt(h.t.Context(), h.at, nil, sets...)
}

func (h *home) migrateTogether(sets ...sqlq.Migrations) {
	count := 4
	if services.All() {
		count = 20
	}
	var replicas sync.WaitGroup
	for range count {
		replicas.Go(func() { assert.NoError(h.t, h.migrate(sets...)) })
	}
	replicas.Wait()
}

func (h *home) run(statements ...string) {
	require.NoError(h.t, h.session(statements, false))
}

func (h *home) assertCurrent(table sqlq.Table) {
	diff, err := h.queue(table).Diff(h.t.Context())
	require.NoError(h.t, err)
	assert.Empty(h.t, diff)
}

func (h *home) postgresSchema() string {
	return sqltest.One[string](h.t, h.standard.Database(), "SELECT current_schema()::text")
}

func TestMigrate_FromSeveralReplicasEqualsGoose(t *testing.T) {
	eachDatabase(t, func(t *testing.T, kind string) {
		want := newHome(t, kind)
		require.NoError(t, want.up(sqlq.Goose, want.db, combine(t, want.allTables()...)))

		h := newHome(t, kind)
		h.run(h.standard.Migrations()[0].Up...)
		h.migrateTogether(h.allTables()...)
		assert.Equal(t, want.schema(), h.schema())
		if kind != sqltest.SQLite { // whose steps cannot skip a column
			require.NoError(t, h.up(sqlq.Goose, h.db, h.queue(jobsTable).Migrations()))
		}
		unexpected := func(line string) { assert.Fail(t, "goose's tables were changed", line) }
		require.NoError(t, want.migrateAt(t.Context(), want.at, unexpected, combine(t, want.allTables()...)))
	})
}

func TestMigrate_ThroughPgBouncer(t *testing.T) {
	t.Parallel()
	h := &home{t: t, kind: sqltest.Postgres, at: services.URL(t, services.PgBouncer)}
	h.db, h.standard = open(t, h.kind, h.at)
	table := jobsTable
	table.Schema = fmt.Sprintf("migrate_%d", time.Now().UnixNano()) // PgBouncer does not forward search_path
	h.run("CREATE SCHEMA " + table.Schema)
	defer h.run("DROP SCHEMA " + table.Schema + " CASCADE")
	steps := h.queue(table).Migrations()
	h.run(steps[0].Up...)
	h.migrateTogether(steps, batch.New(h.queue(table), batch.Options{}).Migrations())
	h.assertCurrent(table)
}

func TestMigrate_NeedsNoLockOrPrivilegeOnCurrentTables(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	require.NoError(t, h.migrate(h.allTables()...))
	role := h.postgresSchema()
	h.run("CREATE ROLE "+role+" ROLE CURRENT_USER", "GRANT USAGE ON SCHEMA "+role+" TO "+role)
	defer h.run("DROP OWNED BY "+role, "DROP ROLE "+role)
	restricted := h.at + "&role=" + role
	assert.ErrorContains(t, h.migrateAt(t.Context(), restricted, nil, h.queue(sqlq.Jobs("other", "main")).Migrations()), "as the owner")

	tx, err := h.db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer tx.Rollback()
	_, err = tx.Exec("LOCK TABLE jobs, jobs_batches, schedules, settle_control, outbox, outbox_relay, outbox_receipts, inbox")
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	assert.NoError(t, h.migrateAt(ctx, restricted, nil, h.allTables()...))
}

func TestMigrate_CreatesWhatABaselineAccepts(t *testing.T) {
	eachDatabase(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		all := combine(t, h.queue(jobsTable).Migrations().Baseline(16),
			(&schedule.Scheduler{DB: h.standard}).Migrations(), control.New(h.standard, control.Options{}).Migrations())
		h.migrateTogether(all)
		created := h.schema()
		require.NoError(t, h.up(sqlq.Goose, h.db, all))
		require.NoError(t, h.queue(jobsTable).CreateTable(t.Context()))
		assert.Equal(t, created, h.schema())
		sqltest.Publish(t, h.queue(jobsTable), "a job")
	})
}

func TestMigrate_OnlyReadsCurrentAndNewerTables(t *testing.T) {
	eachDatabase(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		sets := h.allTables()[:6]
		require.NoError(t, h.queue(jobsTable).CreateTable(t.Context()))
		require.NoError(t, h.migrate(sets[1:]...))
		h.run("ALTER TABLE jobs ADD COLUMN newer INTEGER", "ALTER TABLE schedules ADD COLUMN newer INTEGER")
		release := h.holdTable()
		defer release()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		require.NoError(t, h.migrateAt(ctx, h.at, func(string) { cancel() }, sets...))
	})
}

// Only MySQL and MariaDB commit each statement that adds a column.
func TestMigrate_CompletesPartialColumns(t *testing.T) {
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, kind)
			steps := h.queue(jobsTable).Migrations()
			h.run(steps[0].Up...)
			require.NoError(t, h.migrate(steps))
			want := h.schema()
			h.run("ALTER TABLE jobs ALTER COLUMN created_at SET DEFAULT NULL", "ALTER TABLE jobs DROP COLUMN progress, DROP COLUMN steps")
			require.NoError(t, h.migrate(steps))
			assert.Equal(t, want, h.schema())
		})
	}
}

func TestMigrate_ReplacesTheIndexOfAnInterruptedBuild(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	steps := h.queue(jobsTable).Migrations()
	require.NoError(t, h.migrate(steps))
	h.run("DROP INDEX jobs_unique")
	release := h.holdTable()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- h.migrateAt(ctx, h.at+"&statement_timeout=3000", nil, steps) }()
	sqltest.Eventually(t, h.standard.Database(), 1, `SELECT count(*) FROM pg_stat_progress_create_index JOIN pg_stat_activity USING (pid)
		WHERE relid = to_regclass('jobs') AND phase LIKE 'waiting%' AND now() - query_start > interval '3.5 s'`)
	sqltest.Publish(t, h.standard, "during the build")
	cancel()
	assert.ErrorIs(t, <-done, context.Canceled)
	assert.Equal(t, 1, h.invalidIndexes())
	release()

	require.NoError(t, h.migrate(steps))
	assert.Zero(t, h.invalidIndexes())
	h.assertCurrent(jobsTable)
}

func TestMigrate_LetsWritersPassWhileItWaits(t *testing.T) {
	eachServer(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		require.NoError(t, h.standard.CreateTable(t.Context()))
		reader, err := h.db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		_, err = reader.Exec("SELECT count(*) FROM jobs")
		require.NoError(t, err)
		waited := false
		err = h.migrateAt(t.Context(), h.at, func(line string) {
			if strings.Contains(line, "waiting for an open transaction") {
				waited = true
				sqltest.Publish(t, h.standard, "during the migration")
				assert.NoError(t, reader.Rollback())
			}
		}, h.queue(jobsTable).Migrations())
		require.NoError(t, err)
		assert.True(t, waited)
		h.assertCurrent(jobsTable)
	})
}

func TestMigrate_RejectsForeignTablesAndColumns(t *testing.T) {
	eachDatabase(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		rejects := func(text string) {
			before := h.schema()
			err := h.migrate(h.allTables()...)
			assert.ErrorAs(t, err, new(*settle.ConfigError))
			assert.ErrorContains(t, err, text)
			assert.Equal(t, before, h.schema())
		}
		for _, name := range []string{"jobs", "jobs_batches", "outbox", "inbox", "schedules"} {
			h.run("CREATE TABLE " + name + " (id bigint PRIMARY KEY, payload text)")
			rejects("a different table already has this name")
			h.run("DROP TABLE " + name)
		}
		require.NoError(t, h.standard.CreateTable(t.Context()))
		h.run("ALTER TABLE jobs ADD COLUMN result text")
		rejects(`column "result" already exists`)
	})
}

func TestMigrate_AdaptsToExistingTables(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	jobs := h.queue(jobsTable)
	require.NoError(t, h.migrate(jobs.Migrations()))
	h.run("ALTER TABLE jobs RENAME TO old_jobs", "CREATE TABLE events (id bigserial PRIMARY KEY, name text NOT NULL, body bytea NOT NULL)")
	box := outbox.New(h.standard, outbox.Table{Name: "events", ID: "id", To: "name", Payload: "body"}, outbox.Options{})
	require.NoError(t, h.migrate(jobs.Migrations(), box.Migrations()))
	h.assertCurrent(jobsTable)
	assert.NoError(t, box.CreateTable(t.Context()), "the side table should have integer ids")

	at := newHome(t, sqltest.Postgres).at + "," + h.postgresSchema()
	require.NoError(t, h.migrateAt(t.Context(), at, nil, batch.New(jobs, batch.Options{}).Migrations()))
	assert.Contains(t, h.schema(), "jobs_batches", "it belongs in the job table's schema")
}

func TestMigrate_RejectsInvalidArguments(t *testing.T) {
	h := newHome(t, sqltest.SQLite)
	assert.ErrorContains(t, h.migrate(), "no tables")
	assert.ErrorContains(t, h.migrate(h.standard.Migrations(), h.queue(sqlq.Table{}).Migrations()), "set 2: the table has invalid settings")
	assert.ErrorContains(t, h.migrate(sqlq.Migrations{{Version: 1, Up: []string{"SELECT 1"}}}), "custom SQL")
	for _, edited := range h.allTables() {
		edited[0].Up[0] += " STRICT"
		assert.ErrorContains(t, h.migrate(edited), "custom SQL")
	}
	assert.ErrorContains(t, h.migrate(newHome(t, sqltest.Postgres).standard.Migrations()), "is for postgres")
	assert.Empty(t, h.schema())
}
