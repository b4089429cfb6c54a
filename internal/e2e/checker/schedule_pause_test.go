package checker

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/schedule"
)

// A process without the entry pauses it while one app runs, and another app starts during the pause.
func TestApp_KeepsASchedulePausedInEveryProcess(t *testing.T) {
	services.Extended(t)
	onEachServer(t, config{regularSchedule}, func(t *testing.T, w *workload) {
		defer w.consumeSecond(w.db.queue(w.secondTable()))()
		w.awaitRecovery(func() bool { return w.count(history.ScheduledRan) > 0 })
		operator := &schedule.Scheduler{DB: w.db, Table: w.tablePrefix() + tableprefix.Schedules}
		require.NoError(t, operator.Pause(t.Context(), "second"))
		w.journal.Record(history.Event{Kind: history.SchedulePaused})

		w.spawn(false)
		w.awaitReady()
		skipped := time.Now().Add(scheduleEvery)
		w.awaitRecovery(func() bool {
			entries, err := operator.Status(t.Context())
			require.NoError(t, err)
			return slices.ContainsFunc(entries, func(e schedule.Status) bool { return e.Paused && e.Next.After(skipped.Add(scheduleEvery)) })
		})

		w.journal.Record(history.Event{Kind: history.ScheduleResuming})
		require.NoError(t, operator.Resume(t.Context(), "second"))
		ranSince := func(e history.Event) bool { return e.Kind == history.ScheduledRan && e.Instant.After(skipped) }
		w.awaitRecovery(func() bool { return slices.ContainsFunc(w.history.Events, ranSince) })
		w.finish()
		w.check()
	})
}
