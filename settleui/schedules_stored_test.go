package settleui_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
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
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

const storedView = schedulesView + "&store=stored_schedules"

var storedReport = job.Define[string]("report")

// newStore returns a store with an hourly schedule for each name.
func (d *database) newStore(names ...string) *schedule.Store {
	store := &schedule.Store{DB: d.DB, To: d.emails}
	require.NoError(d.t, d.Database().Migrate(d.t.Context(), store.Migrations()))
	for _, name := range names {
		stored := schedule.Stored{Name: name, When: schedule.Every(time.Hour), Job: storedReport.Template("secret argument")}
		require.NoError(d.t, store.Put(d.t.Context(), stored))
	}
	return store
}

func (d *database) showStores(stores ...*schedule.Store) *visitor {
	return d.standalone(settleui.Options{ScheduleStores: stores})
}

func TestStoredSchedules_AreListedByPrefixInPages(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		var reports []string
		for i := range 25 {
			reports = append(reports, fmt.Sprintf("report_%02d", i))
		}
		v := d.showStores(d.newStore(append([]string{"Report_A", "reportX", "z"}, reports...)...))
		assert.Equal(t, "Report_A", v.open("?").follow("Schedules").scheduleNames()[0])
		first := v.open(storedView + "&prefix=report_")
		assert.Equal(t, reports[:20], first.scheduleNames())
		second := first.follow("Next page")
		assert.Equal(t, reports[20:], second.scheduleNames())
		assert.NotContains(t, second.text(), "Next page")
		assert.Equal(t, reports[:20], second.follow("First page").scheduleNames())
		assert.Equal(t, reports[:20], second.follow("Previous page").scheduleNames())
		assert.Contains(t, second.text(), "5 of 25 schedules")
		assert.Contains(t, first.scheduleRow("report_00").follow("emails").text(), "No ready jobs")
		for _, prefix := range []string{"%", "report _", "\xff", "\x00", strings.Repeat("r", 1000)} {
			assert.Contains(t, v.open(storedView+"&prefix="+url.QueryEscape(prefix)).text(), "No schedule matches", "%q", prefix)
		}
	})
}

func TestStoredSchedules_PauseResumeRunAndDelete(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		const name = `<b> & "Müller" `
		store := d.newStore(name, strings.TrimSpace(name))
		v := d.showStores(store)
		change := func(do string) string { return v.post(storedView, "do", do, "entry", name).text() }
		get := func() schedule.Stored {
			s, err := store.Get(t.Context(), name)
			require.NoError(t, err)
			return s
		}
		assert.NotContains(t, v.open(storedView).html, "<b>")
		assert.Contains(t, change("pause"), `Resume <b> & "Müller"`)
		assert.True(t, get().Paused)
		assert.Contains(t, change("run"), "paused run requested")
		assert.True(t, get().RunRequested)
		assert.Contains(t, change("resume"), "The schedule “"+strings.TrimSpace(name)+"” was resumed.")
		assert.False(t, get().Paused)
		assert.Contains(t, change("delete"), "The schedule “"+strings.TrimSpace(name)+"” was deleted.")
		assert.NotContains(t, v.open(storedView+"&result=pause&entry=forged").text(), "forged")
		left, _, err := store.List(t.Context(), "", "", 0)
		require.NoError(t, err)
		require.Len(t, left, 1)
		assert.Equal(t, strings.TrimSpace(name), left[0].Name)
		assert.Contains(t, d.log.String(), `msg="stored schedule deleted from web UI"`)

		assert.Equal(t, http.StatusGone, v.post(storedView, "do", "delete", "entry", name).code)
		assert.Equal(t, http.StatusBadRequest, v.post(storedView, "do", "forget", "entry", left[0].Name).code)
		for _, other := range []string{schedulesView + "&store=other", schedulesView + "&store=", schedulesView} {
			assert.Equal(t, http.StatusNotFound, v.post(other, "do", "pause", "entry", left[0].Name).code, other)
		}
		assert.NotContains(t, v.open(storedView).text(), "Resume")
	})
}

func TestStoredSchedules_RejectChangesWithoutPermission(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		store := d.newStore("a")
		for _, o := range []settleui.Options{{ReadOnly: true}, {MayChange: func(*http.Request) bool { return false }}} {
			o.ScheduleStores = []*schedule.Store{store}
			v := d.standalone(o)
			assert.NotContains(t, v.open(storedView).scheduleRow("a").html, "<form")
			for _, do := range []string{"pause", "resume", "run", "delete"} {
				assert.Equal(t, http.StatusForbidden, v.post(storedView, "do", do, "entry", "a").code, do)
			}
		}
		s, err := store.Get(t.Context(), "a")
		require.NoError(t, err)
		assert.False(t, s.Paused || s.RunRequested)
	})
}

// rejecting is a target that fails every publish.
type rejecting struct{ *sqlite.Queue }

func (rejecting) PublishIn(context.Context, engine.Execer, ...settle.Message) error {
	return errors.New("secret error")
}

func TestStoredSchedules_FollowMaySee(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		store := d.newStore("a")
		store.To = rejecting{d.emails}
		secrets := map[settleui.Field]string{settleui.FieldArguments: "secret argument", settleui.FieldErrors: "secret error"}
		var hidden settleui.Field
		rt := &settle.Runtime{Logger: d.log.logger()}
		rt.Add(store)
		v := &visitor{t: t, page: settleui.New(rt, settleui.Options{MaySee: func(_ *http.Request, f settleui.Field) bool { return f != hidden }})}
		run(t, rt)
		time.Sleep(time.Hour + 10*time.Minute)
		synctest.Wait()
		assert.Equal(t, 1, strings.Count(v.open("?").text(), "Stored schedules that need attention"), "the worker's report and the page's check are one problem")
		for hidden = range secrets {
			for field, secret := range secrets {
				assert.Equal(t, field != hidden, strings.Contains(v.open(storedView).text(), secret), "%s while %s is hidden", field, hidden)
			}
			for _, address := range []string{"?", "?view=services"} {
				assert.NotContains(t, v.open(address).text(), secrets[hidden], address)
			}
		}
	})
}

func TestStoredSchedules_OfTheRuntimeAreShownBesideItsEntries(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		store := d.newStore("same")
		scheduler := &schedule.Scheduler{DB: d.DB, Entries: []schedule.Entry{startEntry("same", d.emails)}}
		require.NoError(t, scheduler.CreateTable(t.Context()))
		rt := &settle.Runtime{Logger: d.log.logger()}
		v := &visitor{t: t, page: settleui.New(rt, settleui.Options{Schedulers: []*schedule.Scheduler{scheduler}})}
		assert.NotContains(t, v.open(schedulesView).text(), "Stored")
		rt.Add(store) // as App.ScheduleStore does, after New
		run(t, rt)

		v.post(storedView, "do", "pause", "entry", "same")
		assert.NotContains(t, v.open(storedView).follow("Defined in code").scheduleRow("same").text(), "paused")
		v.open(schedulesView).follow("Stored").scheduleRow("same").submit() // Run now
		time.Sleep(5 * time.Second)
		assert.Equal(t, 1, d.count(sqlq.JobReady))
	})
}

func TestStoredSchedules_KeepDatabasesApart(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		first := d.newStore("a")
		v := d.showStores(first, &schedule.Store{DB: d.DB}, newDatabase(t).newStore("a", "b"), &schedule.Store{DB: d.DB, Table: "absent"})
		page := v.open(storedView)
		assert.Equal(t, 3, strings.Count(page.text(), "Stored in"))
		second := page.follow("Stored in stored_schedules (2)")
		assert.Equal(t, []string{"b"}, v.post(second.address, "do", "delete", "entry", "a").scheduleNames())
		assert.Equal(t, []string{"a"}, v.open(storedView).scheduleNames())
		assert.Contains(t, page.follow("Stored in absent").text(), "table does not exist")
	})
}

func TestStoredSchedules_AreOneProblemIfOverdue(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		store := d.newStore("a", "b", "paused")
		require.NoError(t, store.Pause(t.Context(), "paused"))
		v := d.showStores(store)
		assert.NotContains(t, v.open("?").text(), "overdue")
		time.Sleep(2 * time.Hour)
		assert.Contains(t, v.open("?").text(), "Stored schedules that need attention: 2")
		assert.Contains(t, v.open(storedView).scheduleRow("b").text(), "overdue")
	})
}
