//go:build !basic

package migrations

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/pressly/goose/v3"
	"github.com/pressly/goose/v3/database"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

// The set builds a job table from nothing, returns it to version 6, upgrades it with a waiting job,
// and removes everything.
func TestJobsPreset_MigratesUnderBothTools(t *testing.T) {
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB, sqltest.SQLite} {
		for name, format := range map[string]sqlq.Tool{"goose": sqlq.Goose, "golang-migrate": sqlq.GolangMigrate} {
			t.Run(kind+"/"+name, func(t *testing.T) {
				t.Parallel()
				ctx := t.Context()
				at := sqltest.NewDatabase(t, kind)
				db, standard := open(t, kind, at)
				if kind == sqltest.SQLite { // as the sqlite3 shell opens a file
					var err error
					db, err = sql.Open("sqlite", at+"?_defensive=1")
					require.NoError(t, err)
					t.Cleanup(func() { _ = db.Close() })
				}
				preset := func() *engine.Queue { return engine.NewQueue(standard.Database(), sqlq.Jobs("jobs", "main")) }
				all, err := sqlq.Combine(preset().Migrations(), batch.New(preset(), batch.Options{}).Migrations(),
					outbox.New(standard, outbox.Standard("outbox"), outbox.Options{}).Migrations(),
					(&schedule.Scheduler{DB: standard}).Migrations(), control.New(standard, control.Options{}).Migrations())
				require.NoError(t, err)
				const version6 = 10600106
				tool, toVersion6 := toolFor(t, kind, format, db, all, version6)

				require.NoError(t, tool.up())
				assert.Empty(t, sqltest.DiffStatements(t, preset()))

				require.NoError(t, toVersion6())
				assert.Empty(t, sqltest.DiffStatements(t, standard))
				assert.Contains(t, sqlq.SQL(sqltest.DiffStatements(t, preset())), "final_state")
				waiting, err := standard.Enqueue(ctx, settle.Message{})
				require.NoError(t, err)

				require.NoError(t, tool.up())
				jobs := preset()
				assert.Empty(t, sqltest.DiffStatements(t, jobs))
				stop := sqltest.Serve(t, func(rt *settle.Runtime) {
					rt.Handle(jobs, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
				})
				require.Eventually(t, func() bool {
					info, err := jobs.Get(ctx, waiting[0].ID)
					return err == nil && info.Final == sqlq.FinalSucceeded && len(info.History) == 1
				}, sqltest.Deadline, 10*time.Millisecond)
				require.NoError(t, stop())

				require.NoError(t, tool.down())
				assert.Error(t, preset().Publish(ctx, settle.Message{}), "the table is gone")
			})
		}
	}
}

// toolFor returns a tool for a set, and a function that reverts the steps after a version.
func toolFor(t *testing.T, kind string, format sqlq.Tool, db *sql.DB, all sqlq.Migrations, version int) (tool, func() error) {
	if format == sqlq.GolangMigrate {
		m := newMigrate(t, kind, db, all)
		return tool{up: m.Up, down: m.Down}, func() error { return m.Migrate(uint(version)) }
	}
	store, err := database.NewStore(gooseDialects[kind], "settle_migrations")
	require.NoError(t, err)
	provider, err := goose.NewProvider("", db, all.FS(format), goose.WithStore(store))
	require.NoError(t, err)
	downTo := func(version int) func() error {
		return func() error {
			_, err := provider.DownTo(t.Context(), int64(version))
			return err
		}
	}
	return tool{up: func() error {
		_, err := provider.Up(t.Context())
		return err
	}, down: downTo(0)}, downTo(version)
}
