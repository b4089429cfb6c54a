package schedule

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

// past is before the database's time, which Status and RunNow use.
var past = time.Date(2020, 1, 11, 12, 0, 1, 0, time.UTC)

func keyed(at time.Time) settle.Message {
	m := stamped(at)
	m.Unique.Key = "all"
	return m
}

// statusOf returns the status of a scheduler's only entry, and checks that a process without it sees the same run.
func statusOf(t *testing.T, s *Scheduler) Status {
	t.Helper()
	own, err := s.Status(t.Context())
	require.NoError(t, err)
	stored, err := (&Scheduler{DB: s.DB}).Status(t.Context())
	require.NoError(t, err)
	for _, st := range stored {
		assert.Equal(t, own[0].Last, st.Last)
		assert.Equal(t, own[0].LastJob.State, st.LastJob.State)
		assert.Equal(t, own[0].Blocked, st.Blocked)
	}
	return own[0]
}

func TestStatus_LastIsAnEnqueuedJob(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		d.now = past.Truncate(time.Hour)
		s := &Scheduler{DB: d.db, Entries: []Entry{{Name: "Report", When: hourly, To: d.jobs, Message: keyed, Missed: MissedNone}}}
		r := prepare(t, s, &d.now)
		d.pollAll(0, r)
		assert.Zero(t, statusOf(t, s).Last, "the entry began at an instant")

		d.pollAll(time.Hour, r)
		first := d.now
		assert.Equal(t, first, statusOf(t, s).Last)
		d.pollAll(time.Hour, r)
		assert.Equal(t, first, statusOf(t, s).Last, "a duplicate")

		require.ErrorIs(t, s.RunNow(t.Context(), "report"), settle.ErrDuplicate)
		st := statusOf(t, s)
		assert.Equal(t, first, st.Last, "a skipped RunNow")
		assert.NotZero(t, st.RunSkipped)
		assert.Equal(t, st.LastJob.ID, st.KeyHolder)
		assert.Equal(t, TriggerManual, historyOf(t, s, "report").Runs[0].Trigger)

		sqltest.Exec(t, d.db.Database(), "DELETE FROM jobs")
		d.pollAll(90*time.Minute, r)
		assert.Equal(t, first, statusOf(t, s).Last, "a missed instant")
		require.NoError(t, s.Pause(t.Context(), "report"))
		d.pollAll(30*time.Minute, r)
		st = statusOf(t, s)
		assert.Equal(t, first, st.Last, "an instant in a pause")
		assert.Equal(t, 3, st.Skipped)
		require.NoError(t, (&Scheduler{DB: d.db}).Resume(t.Context(), "report"))
		assert.Equal(t, first, statusOf(t, s).Last, "the instants that Resume has passed")

		require.NoError(t, s.RunNow(t.Context(), "report"))
		st = statusOf(t, s)
		assert.Greater(t, st.Last, d.now)
		assert.True(t, st.LastJob.Manual)
		assert.Zero(t, st.RunSkipped)
		assert.Zero(t, st.Skipped)
	})
}

func TestStatus_LastIsAnEnqueuedRecordOfAnOutbox(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	d.now = past
	box := outbox.New(d.db, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
	require.NoError(t, box.CreateTable(t.Context()))
	s := &Scheduler{DB: d.db, Entries: []Entry{{Name: "report", When: renamed{hourly, "custom"}, To: box, Message: keyed, Missed: MissedAll}}}
	r := prepare(t, s, &d.now)
	d.pollAll(0, r)
	assert.Zero(t, statusOf(t, s).Last)
	d.pollAll(3*time.Hour, r)
	d.pollAll(time.Hour, r)
	assert.Equal(t, 1, d.count("outbox"))
	assert.Equal(t, hourly.Next(past), statusOf(t, s).Last)
}

func TestStatus_LastIncludesTheRunsOfAnEarlierRelease(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	d.now = past
	s := &Scheduler{DB: d.db, Entries: []Entry{{Name: "report", When: hourly, To: d.jobs, Message: stamped}}}
	r := prepare(t, s, &d.now)
	d.pollAll(0, r)
	d.pollAll(time.Hour, r)
	d.now = d.now.Add(time.Hour)
	d.pollReleased(r.entries[0].id)
	released := d.now.Truncate(time.Hour)
	assert.Equal(t, released, statusOf(t, s).Last)
	require.NoError(t, s.Pause(t.Context(), "report"))
	d.pollAll(time.Hour, r)
	assert.Equal(t, released, statusOf(t, s).Last)
}

func TestRollback_RunsOncePerDay(t *testing.T) {
	t.Parallel()
	daily := func(hour string) When { return Cron("0 "+hour+" * * *", "") }
	for name, c := range map[string]struct {
		old, changed When
		missed       Missed
		deployed     int // the hours from midnight until the rollback, in which the changed version runs
		down         int // the hours before the old version starts again
		want         []string
	}{
		"later":              {daily("6"), daily("7"), MissedLast, 8, 0, []string{"07:00"}},
		"earlier":            {daily("7"), daily("6"), MissedLast, 8, 0, []string{"06:00"}},
		"much earlier":       {daily("22"), daily("2"), MissedLast, 23, 0, []string{"02:00"}},
		"custom":             {daily("6"), renamed{daily("7"), "at seven"}, MissedLast, 8, 0, []string{"07:00"}},
		"neither has run":    {daily("6"), daily("9"), MissedLast, 8, 0, []string{"06:00"}},
		"the next day":       {daily("6"), daily("9"), MissedLast, 32, 0, []string{"09:00", "06:00"}},
		"days":               {daily("6"), daily("7"), MissedAll, 56, 0, []string{"07:00", "07:00", "07:00"}},
		"outage after a day": {daily("6"), daily("7"), MissedAll, 8, 48, []string{"07:00", "06:00", "06:00"}},
	} {
		t.Run(name, func(t *testing.T) {
			d := deploy(t, openFile(t))
			d.now = time.Date(2020, 1, 11, 0, 0, 0, 1000, time.UTC)
			d.pollAll(0, d.release("report", c.old, c.missed))
			changed := d.release("report", c.changed, c.missed)
			d.pollAll(time.Second, changed)
			for range c.deployed {
				d.pollAll(time.Hour, changed)
			}
			d.pollAll(time.Duration(c.down)*time.Hour, d.release("report", c.old, c.missed))
			d.assertPublished(c.want...)
		})
	}
}

func TestZoneChange_RepeatsNoRunOfAnEntry(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	d.now = time.Date(2020, 1, 11, 9, 0, 0, 1000, time.UTC)
	berlin := Cron("0 12 * * *", "Europe/Berlin")
	stale := d.release("report", renamed{Cron("0 10 * * *", ""), berlin.String()}, MissedLast)
	d.pollAll(0, stale)
	d.pollAll(time.Hour, stale)
	current := d.release("report", berlin, MissedLast)
	d.pollAll(10*time.Minute, current)
	d.pollAll(time.Hour, current)
	d.assertPublished("10:00")
	d.pollAll(24*time.Hour, current)
	d.assertPublished("10:00", "11:00")

	sqltest.Exec(t, d.db.Database(), "UPDATE schedules SET last_at = '2020-01-12T10:00:00Z' WHERE entry LIKE 'report%'")
	d.pollAll(0, current)
	d.assertPublished("10:00", "11:00", "11:00") // an operator can still repeat a run
}
