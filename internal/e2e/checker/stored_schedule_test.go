package checker

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file has the stored schedule of the apps. Every app puts it at its start, and serves it. No process
// consumes its queue, so the rows show what was enqueued through all faults.

var storedSchedule = schedule.Stored{
	Name: "stored", When: schedule.Every(scheduleEvery), Missed: schedule.MissedAll, Job: job.Define[int]("stored").Template(0),
}

// putStored also puts a twin with another queue. The store's UPDATE then changes two rows, and
// TestApp_SurvivesHostLostInSchedule does not take it for that of the scheduler.
func putStored(ctx context.Context, store *schedule.Store) error {
	twin := storedSchedule
	twin.Name = "twin"
	twin.Queue = "twin"
	return errors.Join(store.Put(ctx, storedSchedule), store.Put(ctx, twin))
}

func (s setup) storedTarget() sqlq.Table {
	t := s.probeTable(0)
	t.GroupValue = "stored"
	return t
}

// storedInstants returns the instant of each job of the stored schedule that meets the SQL conditions.
func (w *workload) storedInstants(ctx context.Context, conditions ...string) (all []time.Time, err error) {
	rows, err := w.db.Database().DB.Query(ctx, "SELECT headers FROM probes WHERE "+strings.Join(append(conditions, "queue = 'stored'"), " AND "))
	if err != nil {
		return nil, err
	}
	for err == nil && rows.Next() {
		var headers []byte
		var d settle.Delivery
		if err = rows.Scan(&headers); err == nil {
			err = json.Unmarshal(headers, &d.Headers)
		}
		_, at, _ := schedule.InstantOf(&d)
		all = append(all, at)
	}
	return all, errors.Join(err, rows.Err(), rows.Close())
}

// awaitStoredRuns waits for a job of the stored schedule.
func (w *workload) awaitStoredRuns() {
	w.awaitRecovery(func() bool {
		instants, err := w.storedInstants(w.t.Context())
		require.NoError(w.t, err)
		return len(instants) > 0
	})
}

// checkStoredRuns checks that each instant up to the schedule's last was enqueued once, and that the schedule
// names the last job. The workers have stopped.
func (w *workload) checkStoredRuns() {
	store := &schedule.Store{DB: w.db, Table: w.tablePrefix() + tableprefix.StoredSchedules}
	stored, err := store.Get(w.t.Context(), storedSchedule.Name)
	require.NoError(w.t, err)
	instants, err := w.storedInstants(w.t.Context())
	require.NoError(w.t, err)
	slices.SortFunc(instants, time.Time.Compare)
	var want []time.Time
	for at := instants[0]; !at.After(stored.Last); at = at.Add(scheduleEvery) {
		want = append(want, at)
	}
	require.Equal(w.t, want, instants, "a stored schedule enqueues each instant once")
	require.Zero(w.t, stored.Skipped, "a stored schedule counts no enqueued instant as skipped")
	if stored.LastJob.ID == "" { // a fault has denied the id
		return
	}
	instants, err = w.storedInstants(w.t.Context(), "id = "+stored.LastJob.ID)
	require.NoError(w.t, err)
	require.Equal(w.t, []time.Time{stored.Last}, instants, "a stored schedule names the job of its last run")
}
