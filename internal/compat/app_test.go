package compat

import (
	"context"
	"fmt"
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
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestReleasedApp_KeepsItsEffects(t *testing.T) {
	testAppTables(t, sqltest.ExtendedOnMySQL, "app-51f87df", "")
}

func TestReleasedApp_OpensPrefixedTables(t *testing.T) {
	testAppTables(t, nil, "app-e234b5ce", "billing_")
}

func testAppTables(t *testing.T, tiers services.Tiers, name, prefix string) {
	for _, kind := range kinds {
		for _, mode := range []string{"unchanged", "migrated"} {
			t.Run(kind+"/"+mode, func(t *testing.T) {
				tiers.Declare(t, kind)
				t.Parallel()
				dsn, _ := restore(t, kind, name)
				switch kind {
				case sqltest.SQLite:
					db, err := sqlite.Open(dsn, sqlite.Options{})
					require.NoError(t, err)
					testApp(t, db, db.Close, prefix, mode)
				case sqltest.Postgres:
					db, err := postgres.Open(dsn, postgres.Options{})
					require.NoError(t, err)
					testApp(t, db, db.Close, prefix, mode)
				default:
					db, err := mysql.Open(dsn, mysql.Options{})
					require.NoError(t, err)
					testApp(t, db, db.Close, prefix, mode)
				}
			})
		}
	}
}

// appFixture is an app on the tables that the app of a release wrote.
type appFixture[Q app.Queue] struct {
	*app.App[Q]
	db     *engine.Database
	prefix string // of the tables
	ran    log    // the attempts of each job, by its argument
}

func testApp[Q app.Queue](t *testing.T, db app.DB[Q], closeDB func() error, prefix, mode string) {
	defer func() { assert.NoError(t, closeDB()) }()
	config := app.Config{Logger: sqltest.Quiet, TablePrefix: prefix}
	f := &appFixture[Q]{App: app.New(db, config), db: db.Database(), prefix: prefix}
	if mode == "migrated" {
		require.NoError(t, f.Migrate(t.Context()))
	}
	f.redrive(t)
	f.scheduleStarts(t)
	for _, name := range []string{"emails", "limits", "periods", "members", "starts"} {
		f.Queue(name, 1)
	}
	f.Batches(f.EnqueueOnly("members"))
	task.Work(f.Router, func(ctx context.Context, name string, d *settle.Delivery) error {
		defer f.ran.add([]byte(name), d.Attempt)
		switch name {
		case "attempts":
			assert.True(t, d.Final, "AttemptLimit was 2")
			return assert.AnError
		case "time":
			deadline, _ := ctx.Deadline()
			assert.WithinDuration(t, time.Now().Add(90*time.Minute), deadline, 30*time.Minute, "TimeLimit")
		case "completion":
			status, _ := batch.Finished(d)
			assert.Equal(t, batch.Counts{Total: 1, Succeeded: 1}, status.Counts)
		}
		return nil
	})

	want := map[string][]int{
		"ready": {1}, "retried": {2}, "dead": {1}, "attempts": {2}, "time": {1}, "member": {1}, "completion": {1},
		"Old Start": {1},
	}
	stop := start(t, f.Run)
	f.ran.await(t, len(want))
	stop()
	assert.Equal(t, want, f.ran.values)
	t.Run("UniquePer", f.testUniquePer)
	t.Run("pause", f.testPause)
}

// redrive moves the release's dead letter back to its queue.
func (f *appFixture[Q]) redrive(t *testing.T) {
	dead := engine.NewQueue(f.db, f.EnqueueOnly("emails").Table()).DeadLetters("emails.dead")
	result, err := deadletter.Redrive(t.Context(), dead, deadletter.Filter{Cause: "card declined"}, deadletter.Options{})
	require.NoError(t, err)
	require.Equal(t, 1, result.Done)
}

// scheduleStarts adds the release's two entries with RunOnStart. A stored run serves the starts of one
// minute, so it moves that of "Recent Start" to the present, and that of "Old Start" into the past.
func (f *appFixture[Q]) scheduleStarts(t *testing.T) {
	for _, entry := range []struct {
		name    string
		lastRun time.Time
	}{
		{"Recent Start", time.Now().Add(50 * time.Second)}, // allows for a slow start of the app
		{"Old Start", time.Now().Add(-time.Hour)},
	} {
		const move = "UPDATE %sschedules SET last_at = '%s' WHERE entry LIKE lower('_start %s')"
		sqltest.Exec(t, f.db, fmt.Sprintf(move, f.prefix, entry.lastRun.UTC().Format(time.RFC3339Nano), entry.name))
		require.NoError(t, f.Scheduler.Add(schedule.Entry{
			Name: entry.name, When: schedule.Every(century), To: f.EnqueueOnly("starts"),
			Message: task.Periodic(func(time.Time) string { return entry.name }), RunOnStart: true,
		}))
	}
}

// The release's keys are those of Wednesday, 2 January 2126, at 9:10.
func (f *appFixture[Q]) testUniquePer(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		jobType     *job.Type[string]
		key         string
		period      time.Duration
		periodStart time.Time
	}{
		{task, "waiting", time.Hour, time.Date(2126, 1, 2, 9, 0, 0, 0, time.UTC)},
		{task, "completed", day, time.Date(2126, 1, 2, 0, 0, 0, 0, time.UTC)},
		{job.Define[string]("task:weekly"), "müller", 7 * day, time.Date(2125, 12, 31, 0, 0, 0, 0, time.UTC)},
	} {
		enqueue := func(due time.Time) error {
			_, err := c.jobType.Enqueue(t.Context(), f.EnqueueOnly("periods"), "new",
				job.At(due), job.UniquePer(c.key, c.period), job.ReportDuplicate())
			return err
		}
		periodEnd := c.periodStart.Add(c.period)
		assert.ErrorIs(t, enqueue(c.periodStart), settle.ErrDuplicate, c.key)
		assert.ErrorIs(t, enqueue(periodEnd.Add(-time.Second)), settle.ErrDuplicate, c.key)
		assert.NoError(t, enqueue(periodEnd), c.key)
	}
}

func (f *appFixture[Q]) testPause(t *testing.T) {
	queue, err := f.Control.Queue(t.Context(), control.NameOf(f.EnqueueOnly("paused")))
	require.NoError(t, err)
	assert.True(t, queue.Paused)
}
