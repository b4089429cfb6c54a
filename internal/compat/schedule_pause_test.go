package compat

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// The writer paused three entries, and resumed "Old Start". "Müller's Report" has only its pause row.
func TestReleasedSchedule_KeepsPauses(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			f := loadNamed(t, kind, "app-ccd46688", 20)
			db := f.db.Database()
			scheduler := &schedule.Scheduler{DB: f.db, Logger: sqltest.Quiet}
			for _, name := range []string{"Recent Start", "Old Start", "Müller's Report"} {
				require.NoError(t, scheduler.Add(schedule.Entry{
					Name: name, When: schedule.Every(century), To: engine.NewQueue(db, sqlq.Jobs("jobs", "reports")),
					Message: task.Periodic(func(time.Time) string { return name }),
				}))
			}
			assert.Equal(t, []bool{true, false, true}, pauses(t, scheduler))
			assert.Equal(t, []bool{false, true}, pauses(t, &schedule.Scheduler{DB: f.db}), "a scheduler without the entries")

			// The instant in 1970 becomes due for the two entries that have a row.
			const beforeEpoch = "'1870-01-01T00:00:00Z'"
			sqltest.Exec(t, db, "UPDATE schedules SET last_at = "+beforeEpoch+" WHERE entry LIKE '% start: every %'")
			stop := start(t, scheduler.Run)
			sqltest.Eventually(t, db, 0, "SELECT count(*) FROM schedules WHERE last_at = "+beforeEpoch)
			stop()
			assert.Equal(t, []byte(`"Old Start"`), sqltest.One[[]byte](t, db, "SELECT payload FROM jobs WHERE queue = 'reports'"))
			assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'reports'"))

			require.NoError(t, scheduler.Resume(t.Context(), "Recent Start"))
			require.NoError(t, scheduler.Pause(t.Context(), "Old Start"))
			assert.Equal(t, []bool{false, true, true}, pauses(t, scheduler))
			assert.Equal(t, 3, sqltest.One[int](t, db, "SELECT count(*) FROM schedules WHERE entry LIKE '_start _pause %'"), "the writer's rows must be reused")
		})
	}
}

func pauses(t *testing.T, s *schedule.Scheduler) (paused []bool) {
	entries, err := s.Status(t.Context())
	require.NoError(t, err)
	for _, e := range entries {
		paused = append(paused, e.Paused)
	}
	return paused
}
