package app_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func countJobsOfType(t *testing.T, db *sqlite.DB, jobType string) int {
	return sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs WHERE headers ->> 'x-settle-type' = '"+jobType+"'")
}

func TestSchedule_SeparatesServicesThatShareAQueue(t *testing.T) {
	for _, enqueueOnly := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			db := openSQLite(t)
			for range 2 {
				for _, jobType := range []string{"shop.cleanup", "billing.cleanup"} {
					start(t, version{[]string{"default"}, []string{jobType, "email"}, enqueueOnly}.build(t, db).Run)
				}
			}
			time.Sleep(4*period + time.Second)
			assert.Equal(t, 4, countJobsOfType(t, db, "shop.cleanup"))
			assert.Equal(t, 4, countJobsOfType(t, db, "billing.cleanup"))
		})
	}
}

func TestSchedule_SharesAnEntryWhicheverVersionKnowsTheOther(t *testing.T) {
	plain := func(t *testing.T, db *sqlite.DB) *app.App[*sqlite.Queue] {
		return version{queues: []string{"a"}, types: []string{"purge.v1"}}.build(t, db)
	}
	for name, knowing := range map[string]func(*testing.T, *sqlite.DB) *app.App[*sqlite.Queue]{
		"handler": func(t *testing.T, db *sqlite.DB) *app.App[*sqlite.Queue] {
			types := []string{"purge.v2", "purge.v1"}
			for c := 'a'; c <= 'z'; c++ { // more than fit into one row
				types = append(types, "first."+string(c), "second."+string(c))
			}
			return version{queues: []string{"b"}, types: types}.build(t, db)
		},
		"former name, without a handler": func(t *testing.T, db *sqlite.DB) *app.App[*sqlite.Queue] {
			a, _ := migrated(t, db, app.Config{})
			renamed := job.Define[string]("purge.renamed", job.FormerNames("purge.v1"))
			a.Schedule("cleanup", schedule.Every(period), a.EnqueueOnly("b"), renamed.Periodic(nil))
			return a
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, knowingFirst := range []bool{false, true} {
				synctest.Test(t, func(t *testing.T) {
					db := openSQLite(t)
					first, second := plain(t, db), knowing(t, db)
					if knowingFirst {
						first, second = second, first
					}
					start(t, first.Run)
					time.Sleep(time.Second)
					start(t, second.Run)
					time.Sleep(2 * period)
					assert.Equal(t, 2, countJobs(t, db, "%"), "knowing first: %t", knowingFirst)
				})
			}
		})
	}
}

func TestSchedule_RejectsANameThatFitsSeveralEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openSQLite(t)
		stop := start(t, version{queues: []string{"a"}, types: []string{"x"}}.build(t, db).Run)
		time.Sleep(time.Second)
		stop()
		current := version{queues: []string{"b"}, types: []string{"y"}}.build(t, db)
		start(t, current.Run)
		time.Sleep(2 * time.Minute)
		runsInAPeriod := func() int {
			before := countJobs(t, db, "b")
			time.Sleep(period)
			return countJobs(t, db, "b") - before
		}

		operator := &schedule.Scheduler{DB: db}
		all, err := operator.Status(t.Context())
		require.NoError(t, err)
		require.Len(t, all, 2)
		retired, running := all[0], all[1]
		for _, err := range []error{operator.Pause(t.Context(), "Cleanup"), operator.Resume(t.Context(), "cleanup"), operator.Forget(t.Context(), "cleanup")} {
			require.ErrorContains(t, err, `"`+retired.Name+`" (job type "x"`)
			require.ErrorContains(t, err, `"`+running.Name+`" (job type "y"`)
		}
		require.NoError(t, operator.Pause(t.Context(), retired.Name))
		assert.Equal(t, 1, runsInAPeriod())
		require.NoError(t, operator.Pause(t.Context(), running.Name))
		assert.Zero(t, runsInAPeriod())
		require.NoError(t, current.Scheduler.Resume(t.Context(), "cleanup"))
		assert.Equal(t, 1, runsInAPeriod())

		late, err := current.Scheduler.Overdue(t.Context())
		require.NoError(t, err)
		require.Len(t, late, 1)
		assert.ErrorIs(t, current.Scheduler.Forget(t.Context(), "cleanup"), schedule.ErrNoEntry, "the name means its own entry")
		require.NoError(t, current.Scheduler.Forget(t.Context(), late[0].Name))
		require.NoError(t, operator.Pause(t.Context(), "cleanup"), "the name fits only one entry now")
		assert.Zero(t, runsInAPeriod())
	})
}
