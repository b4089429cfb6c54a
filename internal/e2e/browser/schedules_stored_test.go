//go:build !basic

package browser

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// openCustomerSchedules returns the Schedules page of an app that only enqueues. It has two entries and 31 stored
// schedules.
func openCustomerSchedules(t *testing.T) (url string) {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{BusyTimeout: timeout})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	a := app.New(db, app.Config{Logger: slog.New(slog.DiscardHandler)})
	reports := a.EnqueueOnly("reports")
	store := a.ScheduleStore(reports)
	require.NoError(t, a.Migrate(t.Context(), store.Migrations()))
	report := job.Define[map[string]string]("report.send")
	when := schedule.Cron(fmt.Sprintf("30 6 * * %d", time.Now().AddDate(0, 0, 3).Weekday()), "Europe/Berlin") // not during the test
	names := []string{"export/" + strings.Repeat("w", 248)}
	for i := range 30 {
		names = append(names, fmt.Sprintf("report/customer-%02d", i))
	}
	for _, name := range names {
		stored := schedule.Stored{Name: name, When: when, Job: report.Template(map[string]string{"customer": name})}
		require.NoError(t, store.Put(t.Context(), stored))
	}
	a.Schedule("invoices", when, reports, report.Periodic(nil))
	a.Schedule("cleanup", when, reports, report.Periodic(nil))
	require.NoError(t, a.Scheduler.Pause(t.Context(), "invoices"))
	server := serveSignedIn(a.UI())
	t.Cleanup(server.Close)
	return server.URL + "?view=schedules"
}

// confirmInRow opens the confirmation of an action in a row of the list, and presses its button.
func (tab *tab) confirmInRow(row int, do string) {
	details := fmt.Sprintf("tbody tr:nth-child(%d) details:has([value=%s])", row, do)
	tab.do(chromedp.Click(details+" summary"), chromedp.Click(details+" button"))
}

func TestSchedules_PauseAndDeleteOnAnyScreen(t *testing.T) {
	tab := newTab(t)
	url := openCustomerSchedules(t)
	tab.emulate("light", 360)
	tab.do(chromedp.Navigate(url), chromedp.Click(`.switch a:last-child`))
	tab.awaitText("tbody tr", "export/")
	tab.confirmInRow(2, "pause")
	tab.awaitText(".report", "paused")
	tab.confirmInRow(2, "run")
	tab.awaitText("tbody tr:nth-child(2)", "run requested")
	tab.confirmInRow(3, "delete")
	tab.awaitText("tbody tr:nth-child(3)", "report/customer-02")

	for scheme, width := range map[string]int64{"dark": 360, "light": 1200} {
		tab.emulate(scheme, width)
		for name, address := range map[string]string{"entries": url, "stored": url + "&store=stored_schedules"} {
			tab.do(chromedp.Navigate(address))
			tab.awaitText(".state.paused", "paused")
			tab.run(`document.querySelector("tbody tr details:last-of-type").open = true`)
			assert.LessOrEqual(t, evaluate(tab, chromedp.Evaluate[int64](`document.documentElement.scrollWidth`)), width)
			tab.inspect(fmt.Sprint(name, "-", width))
		}
	}

	tab.do(chromedp.Navigate(url))
	tab.awaitText(".tabs", "Paused 1")
	tab.confirmInRow(2, "resume")
	tab.awaitText("tbody tr:nth-child(2)", "Pause…")
}
