//go:build !basic

package browser

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// tenantCount returns the number of queues for the tests of many queues. The UI limits its reads in real time,
// so only the long suite has hundreds.
func tenantCount() int {
	if services.All() {
		return 300
	}
	return 20
}

// openTenants serves n queues of one table, and consumes the first tenth. Each has three scheduled jobs,
// and a dead letter if it is consumed, or else ready jobs. The path /support/ shows only progress.
func openTenants(t *testing.T, n int) (url string) {
	t.Helper()
	ctx := t.Context()
	quiet := slog.New(slog.DiscardHandler)
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{BusyTimeout: timeout})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	table := db.Queue(sqlq.Jobs("jobs", "default"))
	ctl := control.New(db, control.Options{Logger: quiet})
	require.NoError(t, errors.Join(table.CreateTable(ctx), ctl.CreateTable(ctx)))
	rt := &settle.Runtime{Logger: quiet, Control: ctl, StartTimeout: timeout}
	samples := emails()
	var jobs []settle.Message
	for i := range n {
		name := fmt.Sprintf("tenant-%03d", i)
		add := func(to string, delay time.Duration) {
			m := samples[len(jobs)%len(samples)]
			m.To = to
			m.Delay = delay
			jobs = append(jobs, m)
		}
		for j := range 3 {
			add(name, time.Duration(2+j*30)*time.Hour)
		}
		add(name, 0)
		if i < n/10 {
			rt.Handle(db.Queue(sqlq.Jobs("jobs", name)), func(_ context.Context, d *settle.Delivery) settle.Outcome {
				return settle.DeadLetter(errors.New("smtp: 550 no such user " + d.Key))
			}, settle.JobOptions(1, name+".dead"))
		}
		if i == n-1 {
			for range 5 {
				add(name, 0)
			}
		}
	}
	require.NoError(t, table.Publish(ctx, jobs...))
	server := serveSignedIn(settleui.New(rt, settleui.Options{
		Title: "Shop", Tables: []sqlq.Browser{table},
		MaySee: func(r *http.Request, f settleui.Field) bool {
			return f == settleui.FieldProgress || !strings.HasPrefix(r.URL.Path, "/support/")
		},
	}))
	t.Cleanup(server.Close)
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	t.Cleanup(func() { assert.NoError(t, <-done) })
	require.Eventually(t, func() bool {
		page, err := table.TableJobs().Page(ctx, deadLetters, "", 50, 1)
		return err == nil && len(page.Jobs) == n/10
	}, timeout, 100*time.Millisecond)
	return server.URL
}

var deadLetters = action.Filter{JobFilter: sqlq.JobFilter{State: sqlq.JobDead}}

// inspect checks the current page, and saves a screenshot if SETTLE_PAGE_SHOTS names a directory.
func (tab *tab) inspect(name string) {
	tab.t.Helper()
	tab.run(`document.querySelector(".renew input")?.click()`) // refreshing many queues would slow the checks down
	assert.Empty(tab.t, evaluate(tab, chromedp.Evaluate[[]string](overflowing)), "content of %s is cut off", name)
	tab.checkAccessibility()
	if folder := os.Getenv("SETTLE_PAGE_SHOTS"); folder != "" {
		require.NoError(tab.t, os.WriteFile(filepath.Join(folder, name+".png"), evaluate(tab, chromedp.FullScreenshot(100)), 0o644))
	}
}

func TestManyQueues_PagesStayShortAndUsable(t *testing.T) {
	n := tenantCount()
	ready := n - n/10 + 5
	last := fmt.Sprintf("tenant-%03d", n-1)
	url := openTenants(t, n)
	tab := newTab(t)
	const allJobs = `.top nav a[href*="table"]`
	for _, screen := range []struct {
		name, scheme  string
		width, height int64 // height is the most that the first page may have
	}{{"desktop", "light", 1200, 2500}, {"phone", "dark", 360, 5000}} {
		tab.emulate(screen.scheme, screen.width)
		tab.do(chromedp.Navigate(url))
		tab.awaitText(".paging", fmt.Sprint("Queues 1 to 10 of ", n))
		assert.Less(t, evaluate(tab, chromedp.Evaluate[int64](`document.documentElement.scrollHeight`)), screen.height)
		tab.inspect("overview-" + screen.name)

		tab.run(`document.querySelector("[name=sort]").value = "ready"`)
		tab.do(chromedp.SendKeys(`input[name="name"]`, last[:len(last)-1]), chromedp.Click(`.filters [type="submit"]`))
		tab.awaitText(".queues tbody tr", last)
		tab.inspect("overview-sorted-" + screen.name)

		tab.do(chromedp.Click(allJobs))
		tab.awaitText(".tabs", fmt.Sprintf("Ready %d Scheduled %d Retrying 0 Running 0 Completed 0 Dead %d", ready, 3*n, n/10))
		tab.inspect("all-jobs-" + screen.name)

		tab.do(chromedp.Click(`.tabs a[href*="scheduled"]`))
		tab.awaitText("h1", "Scheduled jobs")
		tab.run(fmt.Sprintf(`document.querySelector("[name=until]").value = %q`, time.Now().UTC().Add(12*time.Hour).Format("2006-01-02T15:04")))
		tab.do(chromedp.Click(`.filters [type="submit"]`))
		tab.awaitText(".tabs", fmt.Sprint("Scheduled ", n))
		tab.do(chromedp.Click(`input[name="all"]`), chromedp.Click(`button[value="cancel"]`))
		tab.awaitText("h1", fmt.Sprintf("Cancel %d scheduled jobs in %[1]d queues?", n))
		tab.inspect("confirm-" + screen.name)

		tab.do(chromedp.Navigate(url + "/support/?source=table+jobs&state=dead"))
		tab.awaitText("tbody", "(hidden)")
		tab.inspect("hidden-list-" + screen.name)
		tab.do(chromedp.Click("td.id a"))
		tab.awaitText("main", "Hidden from you: arguments, keys")
		tab.inspect("hidden-letter-" + screen.name)
	}

	tab.do(chromedp.Navigate(url+"?source=table+jobs&state=ready"), chromedp.Click(`tbody tr:first-child input`), chromedp.Click(`tbody tr:last-child input`))
	tab.do(chromedp.Click(`button[value="cancel"]`))
	tab.awaitText("h1", "Cancel 2 ready jobs in 2 queues?")
	tab.do(chromedp.Click("button.primary"))
	tab.awaitText(".report", "2 jobs cancelled")
	tab.awaitText(".tabs", fmt.Sprint("Ready ", ready-2))
}
