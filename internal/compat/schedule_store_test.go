package compat

import (
	"context"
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

// The writer left a stored schedule in each state; see testdata/appwriter/stored.go.
func TestReleasedStore_ContinuesItsSchedules(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMariaDB.Declare(t, kind)
			t.Parallel()
			f := loadNamed(t, kind, "app-c64febf6", 21)
			db := f.db.Database()
			reports := engine.NewQueue(db, sqlq.Jobs("jobs", "reports"))
			store := &schedule.Store{DB: f.db, To: reports}
			require.NoError(t, db.Migrate(t.Context(), store.Migrations()))
			page, _, err := store.List(t.Context(), "", "", 0)
			require.NoError(t, err)
			var described []string
			for _, s := range page {
				described = append(described, fmt.Sprintf("%q: %v to %s, missed %d, last %d, next %d, paused %t, requested %t, failing %t",
					s.Name, s.When, s.Destination, s.Missed, s.Last.Year(), s.Next.Year(), s.Paused, s.RunRequested, s.Err != nil))
			}
			require.Equal(t, []string{
				`"Müller's Report ": 30 6 * * mon-fri Europe/Berlin to exports, missed 2, last 1, next 1, paused true, requested true, failing false`,
				`"changed": every 876000h0m0s to reports, missed 1, last 1, next 1999, paused false, requested false, failing false`,
				`"failed": every 876000h0m0s to reports, missed 0, last 1, next 1990, paused false, requested false, failing true`,
				`"ran": every 876000h0m0s to reports, missed 0, last 1980, next 2069, paused false, requested false, failing false`,
				`"waiting": every 876000h0m0s to reports, missed 0, last 1, next 2069, paused false, requested false, failing false`,
			}, described)
			assertStoredJob(t, page[0], job.Key("müller"), job.Priority(3), job.Delay(time.Minute), job.Expires(time.Hour),
				job.UniqueFor("report", 2*time.Hour), job.Header("tenant", tenant), job.AttemptLimit(2))
			assertStoredJob(t, page[4], job.UniqueWhileWaiting("report"), job.To("reports"))

			stop := start(t, func(ctx context.Context) error { return store.Serve(ctx, func(error) {}) })
			sqltest.Eventually(t, db, 5, "SELECT count(*) FROM jobs WHERE queue = 'reports'")
			sqltest.Eventually(t, db, 1, "SELECT count(*) FROM jobs WHERE queue = 'exports'")
			stop()
			var runs []string
			for _, d := range sqltest.Receive(t, sqltest.Open(t, reports, settle.Registration{Workers: 5, Prefetch: 5}), 5) {
				name, at, _ := schedule.InstantOf(d)
				runs = append(runs, fmt.Sprint(name, " ", at.Year()))
			}
			assert.ElementsMatch(t, []string{"ran 1980", "failed 1990", "changed 1999", "changed 2009", "changed 2019"}, runs)
		})
	}
}

// See testdata/appwriter/linked.go.
func TestReleasedStore_KeepsItsLastJobsAndBounds(t *testing.T) {
	t.Run("2afeb814", func(t *testing.T) { keepsLastJobsAndBounds(t, "app-2afeb814") })
	t.Run("4aa82902", func(t *testing.T) { keepsLastJobsAndBounds(t, "app-4aa82902") })
}

func keepsLastJobsAndBounds(t *testing.T, name string) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			store := &schedule.Store{DB: loadNamed(t, kind, name, 23).db}
			page, _, err := store.List(t.Context(), "", "", 0)
			require.NoError(t, err)
			var described []string
			for _, s := range page {
				described = append(described, fmt.Sprintf("%s: job %q in %q, manual %t, skipped %d %q, request skipped %t, blocked %t",
					s.Name, s.LastJob.State, s.LastJob.Queue, s.LastJob.Manual, s.Skipped, s.SkipReason, !s.RunSkipped.IsZero(), s.Blocked))
			}
			require.Equal(t, []string{
				`blocked: job "ready" in "reports", manual false, skipped 2 "duplicate", request skipped true, blocked true`,
				`bounded: job "" in "", manual false, skipped 0 "", request skipped false, blocked false`,
				`manual: job "ready" in "exports", manual true, skipped 0 "", request skipped false, blocked false`,
				`missed: job "" in "", manual false, skipped 1 "missed", request skipped false, blocked false`,
			}, described)
			blocked := page[0]
			bounded := page[1]
			manual := page[2]
			assert.Equal(t, 1980, blocked.Last.Year())
			assert.Equal(t, blocked.LastJob.ID, blocked.KeyHolder)
			assert.Equal(t, manual.Last, manual.LastRunOnce)
			assert.Empty(t, manual.Queue)

			require.NoError(t, store.Put(t.Context(), bounded))
			again, err := store.Get(t.Context(), bounded.Name)
			require.NoError(t, err)
			assert.Equal(t, "exports 2126-01-02 09:00:00 2127-01-01 1h0m0s",
				fmt.Sprint(again.Queue, " ", again.Start.Format(time.DateTime), " ", again.End.Format(time.DateOnly), " ", again.Spread))
			assert.Equal(t, int64(4923019617500000), again.Next.UnixMicro(), "the offset of a name never changes")
		})
	}
}

func assertStoredJob(t *testing.T, s schedule.Stored, options ...job.Option) {
	want, err := task.Message(s.Name, options...)
	require.NoError(t, err)
	got, err := s.Job()
	require.NoError(t, err)
	assert.Equal(t, want, got)
}
