package app_test

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func appWithoutStore(t *testing.T, path string, c app.Config) (*app.App[*sqlite.Queue], *sqlite.DB) {
	db, err := sqlite.Open(path, sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	c.Logger = sqltest.Quiet
	return app.New(db, c), db
}

func TestScheduleStore_RunsWhatAnotherProcessPuts(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.db")
	report := job.Define[string]("report")
	web, db := appWithoutStore(t, path, app.Config{TablePrefix: "shop_"})
	sets := web.Migrations()
	store := web.ScheduleStore(web.EnqueueOnly("default"))
	assert.Equal(t, sets, web.Migrations(), "a set of a migration tool keeps its numbers")
	require.NoError(t, web.Migrate(t.Context(), store.Migrations()))
	require.NoError(t, store.Put(t.Context(), schedule.Stored{Name: "acme", When: schedule.Every(time.Second), Queue: "reports", Job: report.Template("pdf")}))
	assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM shop_stored_schedules"))

	worker, _ := appWithoutStore(t, path, app.Config{TablePrefix: "shop_"})
	worker.ScheduleStore(worker.Queue("reports", 1))
	ctx, stop := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer stop()
	var ran string
	report.Work(worker.Router, func(_ context.Context, format string, d *settle.Delivery) error {
		name, at, ok := schedule.InstantOf(d)
		assert.True(t, ok)
		assert.Equal(t, at.Truncate(time.Second), at)
		ran = name + " " + format
		stop()
		return nil
	})
	require.NoError(t, worker.Run(ctx))
	assert.Equal(t, "acme pdf", ran)
}

func TestScheduleStore_TakesTheSchema(t *testing.T) {
	table := sqlq.Jobs("jobs", "")
	table.Schema = "billing"
	a, _ := appWithoutStore(t, filepath.Join(t.TempDir(), "app.db"), app.Config{Table: table})
	assert.Contains(t, a.ScheduleStore(a.EnqueueOnly("reports")).Migrations()[0].Up[0], `"billing"."stored_schedules"`)
}

func TestScheduleStore_FailsRunIfMisused(t *testing.T) {
	for want, calls := range map[string]int{"call App.ScheduleStore before App.Migrate": 1, "it was called already": 2} {
		a, _ := appWithoutStore(t, filepath.Join(t.TempDir(), "app.db"), app.Config{})
		queue := a.Queue("reports", 1)
		require.NoError(t, a.Migrate(t.Context()))
		for range calls {
			a.ScheduleStore(queue)
		}
		assert.ErrorContains(t, a.Run(t.Context()), want)
	}
}

func TestMigrate_CreatesAndUpgradesTheStoresInUse(t *testing.T) {
	a, db := appWithoutStore(t, filepath.Join(t.TempDir(), "app.db"), app.Config{})
	const tables = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name LIKE '%stored%'"
	require.NoError(t, a.Migrate(t.Context()))
	assert.Zero(t, sqltest.One[int](t, db.Database(), tables))

	queue := a.EnqueueOnly("reports")
	store := a.ScheduleStore(queue)
	older := &schedule.Store{DB: db, To: queue, Table: "older_stored"}
	for _, statement := range older.Migrations()[0].Up {
		sqltest.Exec(t, db.Database(), statement)
	}
	_, otherDB := appWithoutStore(t, filepath.Join(t.TempDir(), "other.db"), app.Config{})
	a.Runtime.Add(older)
	a.Runtime.Add(&schedule.Store{DB: otherDB, Table: "foreign_stored"})
	require.NoError(t, a.Migrate(t.Context()))
	for _, s := range []*schedule.Store{store, older} {
		require.NoError(t, s.Put(t.Context(), schedule.Stored{Name: "a", When: schedule.Every(time.Hour), Job: job.Define[int]("a").Template(1)}))
	}
	require.NoError(t, a.Migrate(t.Context(), store.Migrations(), older.Migrations()))
	assert.Equal(t, 2, sqltest.One[int](t, db.Database(), tables))
}
