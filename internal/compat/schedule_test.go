package compat

import (
	"context"
	"crypto/sha256"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// The release ran one entry with the queue "reports" and then with "archive", so the entry has two target
// rows. Its run at start still waits in "reports", and holds the start key.
func TestReleasedSchedule_KeepsTargetRowsAndStartKey(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			f := loadNamed(t, kind, "app-e234b5ce", 20)
			db := f.db.Database()
			moveScheduleState(t, db)
			const countRows = "SELECT count(*) FROM billing_schedules WHERE substr(entry, 9, 4) NOT IN ('clai', 'last', 'pass')" // without newer kinds
			releasedRows := sqltest.One[int](t, db, countRows)
			reports := engine.NewQueue(db, sqlq.Jobs("billing_jobs", "reports"))

			f.startScheduler(t, reports, "skipped start")
			assert.Equal(t, releasedRows, sqltest.One[int](t, db, countRows), "the scheduler must use the release's rows")
			assert.Equal(t, []string{"released start"}, runReports(t, reports))

			f.startScheduler(t, reports, "next start")
			assert.Equal(t, []string{"next start"}, runReports(t, reports), "the finished job must free the key")
		})
	}
}

// moveScheduleState adapts the target rows and the start key to the schema of the restored tables, because
// both depend on its name. On SQLite that name is always "main", so nothing changes.
func moveScheduleState(t *testing.T, db *engine.Database) {
	const released = "settle_app_fixture"
	restored, err := db.SchemaOf(t.Context(), db.DB, "", "billing_jobs")
	require.NoError(t, err)
	const moveRows = "UPDATE billing_schedules SET entry = replace(entry, '%s', lower('%s'))"
	sqltest.Exec(t, db, fmt.Sprintf(moveRows, released, restored))

	// Unless this is how the release derived its key, the statement matches no row and the test fails.
	startKey := func(schema string) string {
		table := db.Dialect.Quote(schema) + "." + db.Dialect.Quote("billing_schedules")
		sum := sha256.Sum256([]byte(table + `m\u00fcller's report`))
		return fmt.Sprintf("schedule-start-%x", sum[:8])
	}
	const moveKey = "UPDATE billing_jobs SET unique_key = '%s' WHERE unique_key = '%s'"
	sqltest.Exec(t, db, fmt.Sprintf(moveKey, startKey(restored), startKey(released)))
}

// startScheduler polls the release's entry long after its last start. A scheduler writes an existing target
// row only if it recognizes another target of the name, and it does so after the run at start.
func (f fixture) startScheduler(t *testing.T, to schedule.Target, argument string) {
	const longAgo = "'2020-01-01T00:00:00Z'"
	db := f.db.Database()
	sqltest.Exec(t, db, "UPDATE billing_schedules SET last_at = "+longAgo+" WHERE entry LIKE '_start %'")
	scheduler := &schedule.Scheduler{DB: f.db, Table: "billing_schedules", Logger: sqltest.Quiet, Entries: []schedule.Entry{{
		Name: "Müller's Report", When: schedule.Every(century), To: to, RunOnStart: true,
		Message: task.Periodic(func(time.Time) string { return argument }),
	}}}
	stop := start(t, scheduler.Run)
	defer stop()
	sqltest.Eventually(t, db, 1, "SELECT count(*) FROM billing_schedules WHERE entry LIKE '%/reports' AND last_at <> "+longAgo)
}

// runReports runs every unfinished job of the queue "reports", and returns their arguments.
func runReports(t *testing.T, reports *engine.Queue) (arguments []string) {
	router := job.NewRouter()
	task.Work(router, func(_ context.Context, argument string, _ *settle.Delivery) error {
		arguments = append(arguments, argument)
		return nil
	})
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(reports, router.Handler(), settle.Options{Workers: 1})
	})
	sqltest.Eventually(t, reports.Database(), 0, "SELECT count(*) FROM billing_jobs WHERE queue = 'reports' AND processed_at IS NULL")
	require.NoError(t, stop())
	return arguments
}
