package settleui_test

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

// storeOutcomes serves a store whose jobs end as the names of their schedules say, for three instants.
func (d *database) storeOutcomes() *schedule.Store {
	store := d.newStore()
	for _, name := range []string{"dead", "healthy", "paused", "retrying"} {
		s := schedule.Stored{
			Name: name, When: schedule.Every(3 * time.Minute), Paused: name == "paused", Job: job.Define[string](name).Template("", job.Unique(name)),
		}
		require.NoError(d.t, store.Put(d.t.Context(), s))
	}
	d.serveOutcomes(store)
	return store
}

// serveOutcomes runs a store or a scheduler for over nine minutes, with jobs that end as their types say.
func (d *database) serveOutcomes(schedules settle.Service) {
	rt := &settle.Runtime{Logger: d.log.logger()}
	rt.Handle(d.emails, outcomeOfType, settle.Options{MaxAttempts: 5, DeadLetter: "emails.dead"})
	rt.Add(schedules)
	run(d.t, rt)
	time.Sleep(9*time.Minute + 30*time.Second)
	synctest.Wait()
}

func TestStoredSchedules_ShowTheirLastJobAndSkips(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.storeOutcomes()
		v := d.showStores(&schedule.Store{DB: d.DB}) // like settle ui, it has no target
		page := v.open(storedView)
		assert.Contains(t, page.scheduleRow("healthy").follow("completed").text(), "Schedule healthy")
		assert.Contains(t, page.scheduleRow("dead").follow("dead").text(), "secret error")
		assert.Len(t, page.scheduleRow("dead").follow("Its jobs").follow("Open the list").ids(), 3)
		blocked := page.scheduleRow("retrying")
		assert.Contains(t, blocked.text(), "blocked: 2 skipped (unique key taken)")
		assert.Contains(t, blocked.follow("The job with the key").text(), "Schedule retrying")

		assert.Contains(t, blocked.submit().text(), "A run of “retrying” was requested. It is skipped if")
		time.Sleep(time.Minute)
		assert.Contains(t, v.open(storedView).scheduleRow("retrying").text(), "Run now was skipped")
		page.scheduleRow("paused").submit()
		assert.Equal(t, http.StatusConflict, v.post(storedView, "do", "run", "entry", "paused", "last-run", "0001-01-01T00:00:00Z").code)
		time.Sleep(time.Minute)
		assert.Regexp(t, "completed .* manual", v.open(storedView).scheduleRow("paused").text())

		hiding := d.standalone(settleui.Options{
			ScheduleStores: []*schedule.Store{{DB: d.DB}}, Tables: []sqlq.Browser{d.emails},
			MaySee: func(_ *http.Request, f settleui.Field) bool { return f != settleui.FieldErrors },
		})
		assert.Contains(t, page.text(), "secret error")
		assert.NotContains(t, hiding.open(storedView).html, "secret error")
	})
}

func TestStoredSchedules_ProblemLinksToExactlyThose(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		v := d.showStores(d.storeOutcomes())
		problems := v.open("?").follow("Stored schedules")
		assert.Equal(t, []string{"dead", "retrying"}, problems.scheduleNames())
		assert.Contains(t, problems.text(), "2 of 2 schedules")
		assert.Equal(t, []string{"paused"}, problems.follow("Paused").scheduleNames())
		assert.Equal(t, http.StatusBadRequest, v.open(storedView+"&state=failed").code)
	})
}

func TestStoredSchedules_ShowBoundsAndSpread(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		store := d.newStore()
		require.NoError(t, store.Put(t.Context(), schedule.Stored{
			Name: "trial", When: schedule.Every(time.Hour), Job: storedReport.Template(""),
			Start: time.Now().AddDate(0, 0, -9), End: time.Now().AddDate(0, 0, -2), Spread: time.Minute,
		}))
		assert.Regexp(t, "from 1999-12-23.* until 1999-12-30.* spread over 1m0s .*ended", d.showStores(store).open(storedView).scheduleRow("trial").text())
	})
}

func TestSchedules_OpenWithTheStoreIfThereAreNoEntries(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		scheduler := &schedule.Scheduler{DB: d.DB}
		require.NoError(t, scheduler.CreateTable(t.Context()))
		v := d.standalone(settleui.Options{Schedulers: []*schedule.Scheduler{scheduler}, ScheduleStores: []*schedule.Store{d.newStore("a")}})
		page := v.open("?").follow("Schedules")
		assert.Equal(t, []string{"a"}, page.scheduleNames())
		assert.Contains(t, page.follow("Defined in code").text(), "No schedules.")
	})
}

func TestSchedules_ProblemLinksToTheBlockedAndDeadEntries(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		scheduler := &schedule.Scheduler{DB: d.DB}
		for _, name := range []string{"dead", "healthy", "retrying"} {
			scheduler.Entries = append(scheduler.Entries, schedule.Entry{
				Name: name, When: schedule.Every(3 * time.Minute), To: d.emails, Message: job.Define[string](name).Periodic(nil, job.Unique(name)),
			})
		}
		require.NoError(t, scheduler.CreateTable(t.Context()))
		d.serveOutcomes(scheduler)
		require.ErrorIs(t, scheduler.RunNow(t.Context(), "retrying"), settle.ErrDuplicate)
		v := d.standalone(settleui.Options{Schedulers: []*schedule.Scheduler{{DB: d.DB}}})
		_, overview, _ := strings.Cut(v.open("?").html, "Needs attention")
		problems := view{visitor: v, html: overview}.follow("Schedules")
		assert.Equal(t, []string{"dead", "retrying"}, problems.scheduleNames())
		assert.Contains(t, problems.scheduleRow("retrying").text(), "blocked: 2 skipped (unique key taken) Run now was skipped")
		assert.Len(t, problems.scheduleRow("dead").follow("Its jobs").follow("Open the list").ids(), 3)
	})
}

func TestSchedules_LinkToTheJobsOfAMessageThatNamesItsQueue(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		_, v := d.runSchedules(d.emails, "emails.dead", schedule.Entry{
			Name: "digest", When: schedule.Every(4 * time.Second), To: d.emails.WithQueue("default").(schedule.Target),
			Message: job.Define[string]("retrying").Periodic(nil, job.To("emails"), job.Unique("all")),
		})
		assert.Len(t, v.open(schedulesView).scheduleRow("digest").follow("Its jobs").follow("Open the list").ids(), 1)
	})
}

func TestStoredSchedules_ResumeNamesNoPeriodThatTheStoreDoesNotKnow(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		store := d.newStore()
		require.NoError(t, store.Put(t.Context(), schedule.Stored{Name: "a", When: schedule.Every(20 * time.Second), Job: storedReport.Template("")}))
		rt := &settle.Runtime{Logger: d.log.logger()}
		rt.Add(store)
		run(t, rt)
		v := d.showStores(store)
		press := func(do string) string { return pressScheduleButton(v.open(storedView).scheduleRow("a"), do).text() }
		press("pause")
		time.Sleep(70 * time.Second) // three runs are dropped before the manual one
		press("run")
		d.await(sqlq.JobReady, 1)
		assert.NotContains(t, v.open(storedView).scheduleRow("a").text(), "drops")
		assert.Contains(t, press("resume"), "was resumed. Its next run is at 2000-01-01 00:01:20 UTC. All")

		press("pause")
		assert.NotContains(t, press("resume"), "dropped", "no run was due")
	})
}

func TestStoredSchedules_PauseClaimsNoMissedRunForALateRunNow(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		store := d.newStore("a")
		require.NoError(t, store.RunNow(t.Context(), "a"))
		row := func() string { return d.showStores(store).open(storedView).scheduleRow("a").text() }
		time.Sleep(5 * time.Minute)
		assert.Contains(t, row(), "overdue")
		assert.NotContains(t, row(), "missed runs")
		time.Sleep(time.Hour)
		assert.Contains(t, row(), "Pause a and drop its missed runs since 2000-01-01 01:00:00 UTC")
	})
}
