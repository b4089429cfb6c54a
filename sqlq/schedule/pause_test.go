package schedule

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
)

// operator returns a runner without entries, like that of the command.
func (d *deployment) operator() *runner { return prepare(d.t, &Scheduler{DB: d.db}, &d.now) }

func (d *deployment) pause(name string) {
	d.t.Helper()
	require.NoError(d.t, (&Scheduler{DB: d.db}).Pause(d.t.Context(), name))
}

func (d *deployment) resume(name string) {
	d.t.Helper()
	require.NoError(d.t, d.operator().resume(d.t.Context(), name))
}

// pausedNames returns the names that a scheduler reports as paused.
func pausedNames(t *testing.T, s *Scheduler) (names []string) {
	t.Helper()
	all, err := s.Status(t.Context())
	require.NoError(t, err)
	for _, st := range all {
		if st.Paused {
			names = append(names, st.Name)
		}
	}
	return names
}

func TestPause_AdvancesWithoutPublishing(t *testing.T) {
	t.Parallel()
	eachDatabaseIn(t, nil, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		r := d.release("Müller's Report", hourly, MissedAll)
		d.pollAll(0, r)
		d.pollAll(time.Hour, r)
		for range 2 { // the second pause reuses the row
			d.pause("MÜLLER'S REPORT")
			d.pause("müller's report")
			assert.Equal(t, []string{"müller's report"}, pausedNames(t, &Scheduler{DB: d.db}))
			d.pollAll(2*time.Hour, r)
			assert.Equal(t, stamp(formatTime(d.now.Truncate(time.Hour))), d.rows()[r.entries[0].id])
			d.resume("müller's report")
			assert.Empty(t, pausedNames(t, &Scheduler{DB: d.db}))
			d.pollAll(time.Hour, r)
		}
		d.assertPublished("13:00", "16:00", "19:00")
	})
}

func TestPause_AffectsOnlyItsName(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	all := []*runner{d.release("a", hourly, MissedAll), d.release("a: b", hourly, MissedAll), d.release("ab", hourly, MissedAll)}
	d.pollAll(0, all...)
	d.pause("a")
	d.now = d.now.Add(time.Hour)
	d.resume("a")
	d.pause("a")
	d.pollAll(0, all...)
	d.assertPublished("13:00", "13:00")
	assert.Equal(t, []string{"a"}, pausedNames(t, &Scheduler{DB: d.db}))
}

func TestPause_SurvivesAChangeOfTimes(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	old := d.release("a", hourly, MissedAll)
	d.pollAll(0, old)
	d.pause("a")
	changed := d.release("a", Every(30*time.Minute), MissedAll)
	d.pollAll(0, changed)
	d.pollAll(time.Hour, changed, old)
	d.now = d.now.Add(time.Hour)
	d.resume("a")
	d.pollAll(time.Hour, old, changed)
	d.assertPublished("14:30", "15:00")
}

func TestResume_SkipsTheInstantsOfAPauseWithoutSchedulers(t *testing.T) {
	t.Parallel()
	for _, when := range []When{hourly, Cron("0 * * * *", "Europe/Berlin"), renamed{hourly, "custom"}} {
		for _, missed := range []Missed{MissedLast, MissedAll} {
			t.Run(fmt.Sprint(when, missed), func(t *testing.T) {
				d := deploy(t, openFile(t))
				r := d.release("a", when, missed)
				d.pollAll(0, r)
				d.pause("a")
				d.now = d.now.Add(3 * time.Hour)
				d.resume("a")
				d.pollAll(0, r)
				d.assertPublished()
				d.now = d.now.Add(time.Hour)
				d.resume("a") // it is not paused, so the due instant stays
				d.pollAll(0, r)
				d.assertPublished("16:00")
			})
		}
	}
}

func TestResume_LetsAnOperatorRepeatSkippedRuns(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	r := d.release("a", hourly, MissedAll)
	d.pollAll(0, r)
	d.pause("a")
	d.pollAll(2*time.Hour, r)
	d.resume("a")
	sqltest.Exec(t, d.db.Database(), fmt.Sprintf("UPDATE schedules SET last_at = '%s' WHERE entry LIKE 'a: %%'", formatTime(noon)))
	d.pollAll(0, r)
	d.assertPublished("13:00", "14:00")
}

// A scheduler has read its rows before the change, or from a lagging replica.
func TestPause_AppliesDespiteOutdatedReads(t *testing.T) {
	t.Parallel()
	eachDatabaseIn(t, nil, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		r := d.release("a", hourly, MissedAll)
		p := r.entries[0]
		d.pollAll(0, r)
		outdated := d.rows()
		d.pause("a")
		d.now = d.now.Add(time.Hour)
		p.RunOnStart = true
		require.NoError(t, r.runOnStart(t.Context(), p, outdated, noon))
		_, err := r.advance(t.Context(), p, outdated, d.now)
		require.NoError(t, err)
		d.assertPublished()

		outdated = d.rows()
		d.resume("a")
		d.now = d.now.Add(time.Hour)
		_, err = r.advance(t.Context(), p, outdated, d.now)
		require.NoError(t, err)
		d.assertPublished("14:00")
	})
}

// heldTarget publishes once release is closed.
type heldTarget struct {
	Target
	entered, release chan struct{}
}

func (h heldTarget) PublishIn(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error {
	close(h.entered)
	<-h.release
	return h.Target.PublishIn(ctx, tx, msgs...)
}

func TestPause_WaitsForARunInFlight(t *testing.T) {
	t.Parallel()
	for _, atStart := range []bool{false, true} {
		t.Run(fmt.Sprint("at start: ", atStart), func(t *testing.T) {
			d := deploy(t, open(t, sqltest.Postgres, sqltest.NewDatabase(t, sqltest.Postgres)))
			r := d.release("a", hourly, MissedLast)
			d.pollAll(0, r)
			d.pause("a") // so that the run finds a pause row, which it must not lock
			d.resume("a")
			held := heldTarget{d.jobs, make(chan struct{}), make(chan struct{})}
			r.entries[0].To = held
			r.entries[0].RunOnStart = atStart
			if !atStart {
				d.now = d.now.Add(time.Hour)
			}
			var polling sync.WaitGroup
			defer polling.Wait()
			polling.Go(func() { pollOnce(t, r) })
			<-held.entered

			operator := d.operator()
			assert.NoError(t, operator.pause(t.Context(), "a"), "a run that hangs must not prevent the pause")
			operator.lockTimeout = 50 * time.Millisecond
			assert.Error(t, operator.awaitRuns(t.Context(), "a"))
			close(held.release)
			d.pause("a")
			assert.Equal(t, 1, d.count("jobs"))
		})
	}
}

func TestPause_AcceptsConcurrentCalls(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		d.pollAll(0, d.release("a", hourly, MissedAll))
		s := &Scheduler{DB: d.db}
		for i, call := range []func(context.Context, string) error{s.Pause, s.Resume, s.Pause, s.Resume} {
			var calls sync.WaitGroup
			for range 4 {
				calls.Go(func() { assert.NoError(t, call(t.Context(), "a")) })
			}
			calls.Wait()
			assert.Len(t, pausedNames(t, s), 1-i%2)
		}
	})
}

func TestPause_SkipsTheRunAtStartButNotRunNow(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	e := Entry{Name: "a", When: Every(24 * time.Hour), To: d.jobs, Message: stamped}
	s := &Scheduler{DB: d.db, Entries: []Entry{e}}
	require.NoError(t, s.Pause(t.Context(), "A"), "the entry has no row yet")
	assert.Equal(t, []string{"a"}, pausedNames(t, s))
	assert.Contains(t, d.restart(0, e), "the entry is paused")
	assert.Zero(t, d.count("jobs"))

	require.NoError(t, s.RunNow(t.Context(), "a"))
	assert.Equal(t, 1, d.count("jobs"))
	d.resume("a")
	d.restart(time.Second, e)
	assert.Equal(t, 2, d.count("jobs"))
}

func TestPause_StopsAFailingEntryFromFailing(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	r := d.release("a", hourly, MissedAll)
	r.entries[0].Message = func(time.Time) settle.Message { panic("broken") }
	d.pollAll(0, r)
	d.now = d.now.Add(time.Hour)
	pollOnce(t, r)
	require.ErrorContains(t, r.health(nil), "broken")
	d.pause("a")
	pollOnce(t, r)
	assert.NoError(t, r.health(nil))
}

func TestPause_StopsRunsOnABroker(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	r := d.service("a", hourly, new(lateBroker))
	r.entries[0].Message = func(time.Time) settle.Message { panic("published") }
	d.pollAll(0, r)
	d.pause("a")
	d.pollAll(time.Hour, r)
	assert.NotContains(t, d.rows(), seedRow("a"))
}

func TestPause_FindsAnEntryWhoseWhenContainsTheSeparator(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	r := d.release("a", renamed{hourly, "rule: 7"}, MissedAll)
	d.pollAll(0, r)
	d.pause("a: rule") // as the command lists it
	d.pollAll(time.Hour, r)
	require.NoError(t, r.resume(t.Context(), "a"))
	d.pollAll(time.Hour, r)
	d.assertPublished("14:00")
}

func TestPause_RejectsUnknownNamesAndTables(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	d.pollAll(0, d.release("a", hourly, MissedAll))
	before := d.rows()
	s := &Scheduler{DB: d.db}
	for _, name := range []string{"", "b", "a: every 1h0m0s", `\start a`, "a\x00", strings.Repeat("a", 300)} {
		assert.ErrorIs(t, s.Pause(t.Context(), name), ErrNoEntry, name)
		assert.ErrorIs(t, s.Resume(t.Context(), name), ErrNoEntry, name)
	}
	assert.Equal(t, before, d.rows())
	assert.ErrorContains(t, (&Scheduler{DB: d.db, Table: "jobs"}).Pause(t.Context(), "a"), "not a schedule table")
	assert.ErrorContains(t, (&Scheduler{DB: d.db, Table: "other"}).Resume(t.Context(), "a"), "table does not exist")
}

func TestPause_NeedsNoDeletePrivilege(t *testing.T) {
	t.Parallel()
	d, limited := deployWithRole(t, "SELECT, INSERT")
	r := limited.release("a", hourly, MissedAll)
	limited.pollAll(0, r)
	limited.pause("a")
	limited.pollAll(time.Hour, r)
	limited.resume("a")
	limited.pollAll(time.Hour, r)
	d.assertPublished("14:00")
}

func TestForget_DeletesThePauseWithTheLastRow(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	d.now = noon.AddDate(-20, 0, 0)
	d.pollAll(0, d.release("a", hourly, MissedAll), d.release("b", hourly, MissedAll), d.release("b", Every(200*365*24*time.Hour), MissedAll))
	s := &Scheduler{DB: d.db}
	for _, name := range []string{"a", "b"} {
		d.pause(name)
		require.NoError(t, s.Forget(t.Context(), name))
	}
	d.pollAll(0, d.release("a", hourly, MissedAll))
	assert.Equal(t, []string{"b"}, pausedNames(t, s))
}
