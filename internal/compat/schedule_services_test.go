package compat

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// The writer ran the entry "Cleanup" in the services shop and billing. Each enqueued one job, and then skipped
// an instant.
func TestReleasedSchedule_KeepsServicesAndLastRuns(t *testing.T) {
	t.Run("3b0ec966", func(t *testing.T) { keepsServicesAndLastRuns(t, "app-3b0ec966", 22) })
	t.Run("4aa82902", func(t *testing.T) { keepsServicesAndLastRuns(t, "app-4aa82902", 23) })
}

func keepsServicesAndLastRuns(t *testing.T, name string, version int) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			f := loadNamed(t, kind, name, version)
			db := f.db.Database()
			scheduler := func(queue, jobType string) *schedule.Scheduler {
				return &schedule.Scheduler{DB: f.db, Logger: sqltest.Quiet, Entries: []schedule.Entry{{
					Name: "Cleanup", When: schedule.Every(time.Second), To: engine.NewQueue(db, sqlq.Jobs("jobs", queue)),
					Message: job.Define[string](jobType).Periodic(nil),
				}}}
			}
			for _, service := range []string{"shop", "billing"} {
				status, err := scheduler(service, service).Status(t.Context())
				require.NoError(t, err)
				instant := sqltest.One[string](t, db, "SELECT headers FROM jobs WHERE queue = '"+service+"'")
				assert.Contains(t, instant, status[0].Last.Format(time.RFC3339), service)
				assert.Positive(t, status[0].Skipped, service)
			}

			// A deploy of billing changes its queue, and must find its rows by the job type.
			const countEntries = "SELECT count(*) FROM schedules WHERE entry LIKE 'cleanup%'"
			require.Equal(t, 2, sqltest.One[int](t, db, countEntries))
			shop := sqltest.One[string](t, db, "SELECT last_at FROM schedules WHERE entry LIKE 'cleanup:%'")
			stop := start(t, scheduler("invoices", "billing").Run)
			sqltest.Eventually(t, db, 1, "SELECT count(DISTINCT queue) FROM jobs WHERE queue = 'invoices'")
			stop()
			assert.Equal(t, 2, sqltest.One[int](t, db, countEntries))
			assert.Equal(t, shop, sqltest.One[string](t, db, "SELECT last_at FROM schedules WHERE entry LIKE 'cleanup:%'"))
		})
	}
}
