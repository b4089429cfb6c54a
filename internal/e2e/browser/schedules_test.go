//go:build !basic

package browser

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// openTenantSchedules returns the Schedules page of a service with many queues and eight schedules for each. The
// invoices of the first tenants have run several times.
func openTenantSchedules(t *testing.T, tenants int) (url string) {
	const active, runs = 6, 5
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{BusyTimeout: timeout})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), StartTimeout: timeout}
	scheduler := &schedule.Scheduler{DB: db, Logger: rt.Logger}
	when := schedule.Cron(fmt.Sprintf("30 6 * * %d", time.Now().AddDate(0, 0, 3).Weekday()), "Europe/Berlin") // not during the test
	handled := make(chan struct{}, active*(runs+1))
	for i := range tenants {
		name := fmt.Sprintf("tenant-%03d", i)
		queue := db.Queue(sqlq.Jobs("jobs", name))
		for _, task := range strings.Fields("invoices backup cleanup digest export metering reindex sync") {
			scheduler.Entries = append(scheduler.Entries, schedule.Entry{
				Name: name + "-" + task, When: when, To: queue,
				Message: func(time.Time) settle.Message { return settle.Message{Type: task} },
			})
		}
		if i >= active {
			continue
		}
		outcomes := []settle.Outcome{
			settle.Ack(), settle.DeadLetter(errors.New("no VAT ID")), settle.Ack(),
			settle.RetryAfter(time.Hour, errors.New("timeout")), settle.Snooze(time.Hour),
		}
		next := i
		rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome {
			next++
			handled <- struct{}{}
			return outcomes[next%len(outcomes)]
		}, settle.Options{Workers: 1, MaxAttempts: 5, DeadLetter: name + ".dead"})
	}
	jobs := db.Queue(sqlq.Jobs("jobs", "tenant-000"))
	require.NoError(t, errors.Join(jobs.CreateTable(t.Context()), scheduler.CreateTable(t.Context())))
	_, err = db.SQL().Exec("INSERT INTO schedules VALUES (?, '2020-01-01T00:00:00Z')", "retired-"+strings.Repeat("w", 40)+": @daily")
	require.NoError(t, err)
	startSchedules(t, db, scheduler)
	server := serveSignedIn(settleui.New(rt, settleui.Options{Title: "Shop", Tables: []sqlq.Browser{jobs}, Schedulers: []*schedule.Scheduler{scheduler}}))
	t.Cleanup(server.Close)
	ctx, cancel := context.WithCancel(context.Background())
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		assert.NoError(t, rt.Run(ctx))
	}()
	t.Cleanup(func() {
		cancel()
		<-stopped
	})
	for i := range active * runs {
		require.NoError(t, scheduler.RunNow(t.Context(), fmt.Sprintf("tenant-%03d-invoices", i%active)))
	}
	require.Eventually(t, func() bool { return len(handled) == active*runs }, timeout, 10*time.Millisecond)
	return server.URL + "?view=schedules"
}

// startSchedules runs a scheduler until each entry has its row.
func startSchedules(t *testing.T, db *sqlite.DB, scheduler *schedule.Scheduler) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- scheduler.Run(ctx) }()
	require.Eventually(t, func() bool {
		var n int
		err := db.SQL().QueryRow("SELECT count(*) FROM schedules WHERE entry LIKE 'tenant-%'").Scan(&n)
		return err == nil && n == len(scheduler.Entries)
	}, timeout, 50*time.Millisecond)
	cancel()
	require.NoError(t, <-done)
}

// keepScreenshot stores a screenshot if SETTLE_SCHEDULE_SCREENSHOTS names a directory.
func keepScreenshot(tab *tab, name string) {
	if folder := os.Getenv("SETTLE_SCHEDULE_SCREENSHOTS"); folder != "" {
		require.NoError(tab.t, os.WriteFile(filepath.Join(folder, name+".png"), evaluate(tab, chromedp.FullScreenshot(100)), 0o644))
	}
}

func TestSchedules_OfManyQueuesStayShortAndFitAPhone(t *testing.T) {
	tab := newTab(t)
	url := openTenantSchedules(t, tenantCount())
	total := map[int]string{20: "161", 300: "2,401"}[tenantCount()]
	for _, screen := range []struct {
		scheme        string
		width, height int64
	}{{"dark", 360, 5500}, {"light", 900, 2500}, {"light", 1200, 2000}} {
		tab.emulate(screen.scheme, screen.width)
		tab.do(chromedp.Navigate(url))
		tab.awaitText(".tabs", "All "+total+" Overdue 1 Problems 1 Failed 2 Unfinished 1 Succeeded 3")
		tab.awaitText("tbody tr", "retired")
		keepScreenshot(tab, fmt.Sprint("all-", screen.width))
		assert.LessOrEqual(t, evaluate(tab, chromedp.Evaluate[int64](`document.documentElement.scrollWidth`)), screen.width)
		assert.Less(t, evaluate(tab, chromedp.Evaluate[int64](`document.documentElement.scrollHeight`)), screen.height)
		assert.Zero(t, evaluate(tab, chromedp.Evaluate[int64](`(p => p.scrollWidth - p.clientWidth)(document.querySelector(".panel"))`)), "the table is clipped")
		tab.checkAccessibility()
	}

	tab.emulate("light", 360)
	tab.run(`document.querySelector("[name=text]").value = "tenant-00"; document.querySelector("[name=sort]").value = "queue"`)
	tab.do(chromedp.Click(`.filters [type=submit]`))
	tab.awaitText(".paging", "1 to 20 of 80")
	tab.do(chromedp.Click(`[rel=next]`))
	tab.awaitText(".paging", "21 to 40 of 80")
	tab.do(chromedp.Click(`.tabs .bad[href*=failed]`))
	tab.awaitText(".paging", "1 to 2 of 2")
	keepScreenshot(tab, "failed-360")
	tab.do(chromedp.Click(`tbody tr:first-child td > a.run`))
	tab.awaitText("h1", "Dead letter")
}
