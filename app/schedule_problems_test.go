package app_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// After a slow restart, the lease of the job that crashed has expired. Its last delivery can then
// precede the scheduler's start.
func TestRunOnStart_SkipsAJobThatWasJustDeadLetteredForCrashes(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	a, log := migrated(t, db, app.Config{})
	q := a.Queue("default", 1)
	_, err := greet.Enqueue(t.Context(), q, "ann")
	require.NoError(t, err)
	crashRepeatedly(t, db, q)
	start(t, a.Run)
	sqltest.Eventually(t, db.Database(), 1, "SELECT count(*) FROM jobs WHERE queue = 'default.dead'")

	yearly := schedule.Every(365 * 24 * time.Hour)
	require.NoError(t, a.Scheduler.Add(
		schedule.Entry{Name: "crashing", When: yearly, To: q, Message: greet.Periodic(nil), RunOnStart: true},
		schedule.Entry{Name: "healthy", When: yearly, To: a.EnqueueOnly("reports"), Message: report.Periodic(nil), RunOnStart: true},
	))
	assert.Contains(t, log.await(t, "run at start skipped"), "entry=crashing")
	sqltest.Eventually(t, db.Database(), 1, "SELECT count(*) FROM jobs WHERE queue = 'reports'")
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs WHERE queue = 'default'"))
}

// crashRepeatedly leaves the queue's only job as six crashes of its handler do.
func crashRepeatedly(t *testing.T, db *sqlite.DB, q *sqlite.Queue) {
	consumer, err := q.Open(t.Context(), sqltest.Registration(settle.Registration{MaxAttempts: 5, MaxCrashes: 3, DeadLetter: "default.dead"}))
	require.NoError(t, err)
	got := make([]*settle.Delivery, 1)
	_, err = consumer.Receive(bounded(t), got)
	require.NoError(t, err)
	require.NoError(t, consumer.Traits().StoreCrashes(t.Context(), got[0], 6))
	sqltest.Exec(t, db.Database(), "UPDATE jobs SET locked_until = created_at")
	require.NoError(t, consumer.Close(t.Context()))
}
