//go:build !basic

package browser

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// jobService is a service on SQLite with jobs in every state, and its UI.
type jobService struct {
	url     string
	emails  *sqlite.Queue
	control *control.Control
}

func openJobService(t *testing.T) *jobService {
	t.Helper()
	ctx := t.Context()
	quiet := slog.New(slog.DiscardHandler)
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	table := sqlq.Standard("jobs", "emails")
	table.Priority = "priority"
	table.ProcessedAt = "processed_at"
	o := &jobService{emails: db.Queue(table), control: control.New(db, control.Options{Logger: quiet})}
	box := outbox.New(db, outbox.Standard("events"), outbox.Options{Logger: quiet})
	scheduler := &schedule.Scheduler{DB: db, Logger: quiet, Entries: []schedule.Entry{{
		Name: "weekly digest", When: schedule.Cron("30 6 * * mon", "UTC"), To: box,
		Message: func(time.Time) settle.Message { return settle.Message{To: "digests"} },
	}}}
	require.NoError(t, errors.Join(o.emails.CreateTable(ctx), o.control.CreateTable(ctx), box.CreateTable(ctx), scheduler.CreateTable(ctx)))
	require.NoError(t, o.control.SetLimit(ctx, "jobs/emails", control.Limit{By: control.ByKey, Concurrency: 8}))
	require.NoError(t, o.control.SetLimit(ctx, "jobs/emails", control.Limit{Concurrency: 8}))
	jobs := emails()
	finite := jobs[:len(jobs)-3]
	hanging := jobs[len(jobs)-3:]
	require.NoError(t, o.emails.Publish(ctx, finite...))
	require.NoError(t, o.emails.WithQueue("reports").Publish(ctx, slices.Repeat([]settle.Message{{Type: "report.build"}}, 37)...))

	rt := &settle.Runtime{Logger: quiet, Control: o.control}
	release := make(chan struct{})
	rt.Handle(o.emails, mailer(release), settle.Options{Workers: 8, MaxAttempts: 5, DeadLetter: "emails.dead"})
	rt.Add(scheduler)
	server := serveSignedIn(settleui.New(rt, settleui.Options{
		Title: "Shop", Tables: []sqlq.Browser{o.emails}, Outboxes: []*outbox.Box{box}, Schedulers: []*schedule.Scheduler{scheduler},
	}))
	t.Cleanup(server.Close)
	o.url = server.URL + "/"
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	t.Cleanup(func() {
		close(release)
		assert.NoError(t, <-done)
	})
	for state, n := range map[sqlq.JobState]int{sqlq.JobRetrying: 9, sqlq.JobDead: 6, sqlq.JobCompleted: 20, sqlq.JobScheduled: 12} {
		o.await(t, state, n)
	}
	// The hanging jobs fill this limit, so they start after all others.
	require.NoError(t, o.control.SetLimit(ctx, "jobs/emails", control.Limit{By: control.ByKey, Concurrency: 2, Rate: 500}))
	require.NoError(t, o.emails.Publish(ctx, hanging...))
	o.await(t, sqlq.JobRunning, 3)
	return o
}

// emails returns jobs whose header "outcome" selects the result of mailer. Job 1 is retrying, job 10
// is dead, and the last three hang.
func emails() (all []settle.Message) {
	types := []string{"email.receipt", "email.welcome", "email.password_reset", "invoice.send"}
	tenants := []string{"acme", "globex", "initech"}
	for _, group := range []struct {
		outcome string
		n       int
	}{{"retry", 9}, {"dead", 6}, {"snooze", 4}, {"delay", 8}, {"ack", 20}, {"hang", 3}} {
		for range group.n {
			i := len(all)
			m := settle.Message{
				Type: types[i%4], Key: tenants[i%3], Priority: i % 5 / 4 * 5, ContentType: "application/json",
				Body:    fmt.Appendf(nil, `{"to":"user%d@example.com","order":%d,"locale":"en-GB","attachments":["invoice-%[2]d.pdf"]}`, 100+7*i, 48150+i),
				Headers: settle.Headers{"outcome": group.outcome},
			}
			switch group.outcome {
			case "delay":
				m.Delay = time.Duration(i) * 11 * time.Minute
			case "hang":
				m.Key = tenants[i%2]
			}
			all = append(all, m)
		}
	}
	return all
}

func mailer(release <-chan struct{}) settle.Handler {
	return func(_ context.Context, d *settle.Delivery) settle.Outcome {
		switch outcome := d.Headers.Get("outcome"); {
		case strings.Contains(string(d.Body), "fixed"):
		case outcome == "retry":
			return settle.RetryAfter(time.Duration(20+len(d.Type)+len(d.Key))*time.Minute, errors.New("smtp: 451 4.7.1 greylisted, try again later"))
		case outcome == "dead" && d.Key == "acme":
			return settle.DeadLetter(errors.New("template not found for locale en-GB"))
		case outcome == "dead":
			return settle.DeadLetter(errors.New("smtp: 550 5.1.1 no such user"))
		case outcome == "snooze":
			return settle.Snooze(time.Hour)
		case outcome == "hang":
			<-release
		}
		return settle.Ack()
	}
}

func (o *jobService) await(t *testing.T, state sqlq.JobState, n int) {
	t.Helper()
	require.Eventually(t, func() bool {
		ids, err := o.emails.SelectJobs(t.Context(), sqlq.JobFilter{State: state, DeadLetter: "emails.dead"})
		return err == nil && len(ids) == n
	}, timeout, 20*time.Millisecond, "%d %s jobs", n, state)
}

// views returns the address of each kind of page.
func (o *jobService) views() map[string]string {
	source := o.url + "?source=" + url.QueryEscape(o.emails.Name())
	_, greylisted := reason.Group("smtp: 451 4.7.1 greylisted, try again later")
	return map[string]string{
		"waiting": source + "&state=waiting",
		"queues":  o.url, "jobs": source + "&state=retrying", "job": source + "&job=1", "confirm": source + "&state=scheduled&ask=priority",
		"dead": source + "&state=dead", "letters": source, "edit": source + "&letter=10&edit=",
		"limits": o.url + "?view=limits", "control": o.url + "?view=limits&queue=jobs/emails",
		"workers": o.url + "?view=workers", "history": o.url + "?view=history",
		"search": o.url + "?view=search&text=a", "causes": source + "&state=retrying&view=causes", "table": o.url + "?source=table+jobs&state=scheduled",
		"all-causes": o.url + "?source=table+jobs&state=retrying&view=causes", "all-dead": o.url + "?source=table+jobs&state=dead&queues=e*",
		"failed": source + "&state=retrying&due=", "dead-causes": source + "&key=acme",
		"confirm-cause": source + "&state=retrying&due=&type=email.receipt&ask=cancel&cause=" + greylisted,
		"schedules":     o.url + "?view=schedules", "outbox": o.url + "?view=outbox", "services": o.url + "?view=services",
	}
}

// emulate sets the colour scheme and the width of the screen.
func (tab *tab) emulate(scheme string, width int64) {
	tab.t.Helper()
	_, err := chromedp.Call(tab, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
		Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}},
	})
	require.NoError(tab.t, err)
	tab.do(chromedp.EmulateViewport(width, 700))
}

// run evaluates a statement in the page.
func (tab *tab) run(script string) { evaluate(tab, chromedp.Evaluate[int](script+";0")) }

func TestJobBrowser_PassesAxe(t *testing.T) {
	tab := newTab(t)
	o := openJobService(t)
	views := o.views()
	long := strings.Repeat("W", 200)
	require.NoError(t, o.emails.Publish(t.Context(), settle.Message{Type: long, Key: long, Body: []byte(markup + long), Delay: 30 * time.Minute}))
	require.NoError(t, o.emails.WithQueue(long[:60]).Publish(t.Context(), settle.Message{}))
	for i, name := range slices.Sorted(maps.Keys(views)) {
		for j, screen := range []struct {
			scheme string
			width  int64
		}{{"light", 360}, {"dark", 1200}, {"light", 1200}, {"dark", 360}} {
			if !services.All() && j != i%4 {
				continue // the long suite tries every page on every screen
			}
			t.Log(name, screen)
			tab.emulate(screen.scheme, screen.width)
			tab.do(chromedp.Navigate(views[name]))
			assert.Empty(t, evaluate(tab, chromedp.Evaluate[[]string](overflowing)), "content is cut off")
			tab.checkAccessibility()
		}
	}
}

// overflowing lists the containers whose content is wider than they are.
const overflowing = `[...document.querySelectorAll("html, .panel")].filter(e => e.scrollWidth > e.clientWidth).map(e => e.tagName)`

func TestJobBrowser_ChangesJobs(t *testing.T) {
	tab := newTab(t)
	o := openJobService(t)
	tab.emulate("light", 1200)

	// Select a range with the shift key, and cancel it.
	tab.do(chromedp.Navigate(o.url), chromedp.Click(`.queues [data-label="Scheduled"] a`))
	tab.awaitText(".picked", "0 selected")
	assert.True(t, evaluate(tab, chromedp.Evaluate[bool](`document.querySelector(".actions button").disabled`)))
	tab.do(chromedp.Click(`input[name="all"]`))
	tab.awaitText(".picked", "All selected")
	tab.do(chromedp.Click(`input[name="pick"]`))
	tab.awaitText(".picked", "11 selected") // unticking a row ends "all"
	tab.do(chromedp.Click(`thead input`), chromedp.Click(`thead input`), chromedp.Click(`input[name="pick"]`))
	tab.run(`document.querySelectorAll("[name=pick]")[2].dispatchEvent(new MouseEvent("click", {shiftKey: true}))`)
	tab.awaitText(".picked", "3 selected")
	tab.do(chromedp.Click(`button[value="cancel"]`))
	tab.awaitText("h1", "Cancel 3 scheduled jobs?")
	tab.do(chromedp.Click(`button.primary`))
	tab.awaitText(".report", "3 jobs cancelled")
	o.await(t, sqlq.JobScheduled, 9)

	// Search the dead letters, correct one and redrive it.
	tab.do(chromedp.Navigate(o.views()["dead"]), chromedp.SendKeys(`input[name="text"]`, "48159"), chromedp.Click(`.filters [type="submit"]`))
	tab.awaitText(".paging", "1 shown")
	tab.do(chromedp.Click("td.id a"), chromedp.Click("a.button"), chromedp.WaitVisible("textarea"))
	tab.run(`document.querySelector("textarea").value = '{\n"fixed":true}'`)
	tab.do(chromedp.Click("button.primary"))
	tab.awaitText(".report", "1 dead letter redriven")
	edited, err := o.emails.Get(t.Context(), "10")
	require.NoError(t, err)
	assert.Equal(t, "{\n\"fixed\":true}", string(edited.Message.Body))

	// The automatic refresh shows another process's pause, and keeps the user's input.
	tab.do(chromedp.Navigate(o.views()["control"]), chromedp.SendKeys(`input[name="concurrency"]`, "4"))
	require.NoError(t, o.control.Pause(t.Context(), "jobs/emails"))
	tab.awaitText(".state", "paused")
	tab.do(chromedp.Click(`button[value="set limit"]`))
	tab.awaitText("tbody", "whole queue 4")
}
