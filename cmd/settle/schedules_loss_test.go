package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/schedule"
)

func TestSchedules_SayWhatAChangeDrops(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		s.exec("INSERT INTO schedules VALUES ('a: @hourly', '2019-01-01T00:00:00Z'), ('a: @daily', '2020-01-15T00:00:00Z'), ('b: @daily', '2020-01-15T00:00:00Z')")
		s.grant(map[string]string{"schedules": "SELECT, INSERT, UPDATE, DELETE"})
		missed := formatTime(time.Date(2020, 1, 16, 0, 0, 0, 0, time.UTC))
		assert.Contains(t, s.operate("schedules -pause a").errs, "drops the runs that were missed since "+missed)
		assert.Contains(t, s.operate("schedules").errs, "resuming a drops any runs from "+missed)
		assert.Contains(t, s.operate("schedules -dry-run -resume a").errs, "drops any runs from "+missed+" to ")
		assert.Contains(t, s.operate("schedules -resume a").errs, "drops any runs from "+missed+" to ")
		assert.Empty(t, s.operate("schedules -resume a").errs, "it is no longer paused")
		assert.Contains(t, s.operate("schedules -dry-run -forget a").errs, "not overdue")

		require.Zero(t, s.operate("schedules -pause b").code)
		for _, command := range []string{"schedules -dry-run -forget b", "schedules -forget b"} {
			assert.Contains(t, s.operate(command).errs, `removes the times "@daily" with their missed runs since `+missed+"; the history; the pause")
		}
	})
}

func TestSchedules_RejectANameOfSeveralServices(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.exec(`INSERT INTO schedules VALUES ('cleanup: @daily', '2020-01-15T00:00:00Z'), ('cleanup@0123456789: @daily', '2020-01-15T00:00:00Z'),
		('\start \claim 611496f412cac947 @0123456789 0123456789 aaaaaaaaaa', '2020-01-15T00:00:00Z')`)
	before := s.snapshot()
	for _, flag := range []string{"-pause", "-resume", "-forget"} {
		rejected := s.operate("schedules " + flag + " cleanup")
		assert.Equal(t, exitUsage, rejected.code)
		assert.Contains(t, rejected.errs, `use "cleanup@" (no run) or "cleanup@0123456789"`)
	}
	require.Empty(t, s.changedSince(before))

	require.Zero(t, s.operate("schedules -pause cleanup@").code)
	type entry struct {
		Name   string
		Paused bool
	}
	assert.Equal(t, []entry{{"cleanup@", true}, {"cleanup@0123456789", false}}, decodeAll[entry](t, s.operate("-json schedules").out))
}

func TestStoredSchedules_SayWhatAResumeDrops(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	store := &schedule.Store{DB: s.db}
	require.NoError(t, s.db.Database().Migrate(t.Context(), store.Migrations()))
	require.NoError(t, store.Put(t.Context(), schedule.Stored{Name: "a", When: schedule.Every(time.Hour), Queue: "q", Job: job.Define[int]("report").Template(1)}))
	s.exec("UPDATE stored_schedules SET last_instant = '2020-01-15T00:00:00Z', next_instants = '2020-01-15T01:00:00Z', due_at = 1579050000000000")
	last := time.Date(2020, 1, 15, 0, 0, 0, 0, time.UTC)
	assert.Contains(t, s.operate("stored-schedules pause a").errs, "missed since "+formatTime(last.Add(time.Hour)))
	for _, command := range []string{"stored-schedules resume -dry-run a", "stored-schedules resume a"} {
		errs := s.operate(command).errs
		assert.Contains(t, errs, "any runs that were due during the pause are not made up")
		assert.NotContains(t, errs, formatTime(last), "the last run does not show when the pause began")
	}
}
