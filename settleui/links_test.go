package settleui_test

import (
	"html"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

var (
	anyLink     = regexp.MustCompile(`(?:href|src)="([^"]*)"`)
	currentLink = regexp.MustCompile(`(?s)aria-label="Layout">.*?<a href="([^"]*)" aria-current`)
	askForm     = regexp.MustCompile(`(?s)method="post" action="([^"]*)"(.*?)</form>`)
	askValue    = regexp.MustCompile(`name="ask" value="([^"]*)"`)
	pageTitle   = regexp.MustCompile(`<title>(.*?)</title>`)
)

// kindOf returns an address without the values that only choose among pages of one kind.
func kindOf(query url.Values) string {
	kind := strings.Join(slices.Sorted(maps.Keys(query)), " ")
	for _, name := range []string{"view", "source", "state", "ask", "asset"} {
		kind += "|" + query.Get(name)
	}
	return kind
}

// linksOf returns the links of a page, and the confirmations that its buttons lead to.
func linksOf(p view) (all []string) {
	for _, found := range anyLink.FindAllStringSubmatch(p.html, -1) {
		all = append(all, html.UnescapeString(found[1]))
	}
	for _, form := range askForm.FindAllStringSubmatch(p.html, -1) {
		for _, button := range askValue.FindAllStringSubmatch(form[2], -1) {
			all = append(all, html.UnescapeString(form[1])+"&ask="+url.QueryEscape(button[1]))
		}
	}
	return all
}

// withEverySection returns the UI of a service that has jobs in every state, and something on every page.
func withEverySection(d *database) *visitor {
	t := d.t
	ctx := t.Context()
	ctl := newControl(d)
	box := outbox.New(d.DB, outbox.Standard("events"), outbox.Options{Logger: d.log.logger()})
	scheduler := &schedule.Scheduler{DB: d.DB, Logger: d.log.logger(), Entries: []schedule.Entry{{
		Name: "digest", When: schedule.Cron("0 0 1 6 *", "UTC"), To: d.emails, Message: func(time.Time) settle.Message { return settle.Message{} },
	}}}
	store := d.newStore("report")
	require.NoError(t, box.CreateTable(ctx))
	require.NoError(t, scheduler.CreateTable(ctx))
	require.NoError(t, scheduler.RunNow(ctx, "digest"))
	require.NoError(t, ctl.SetLimit(ctx, "jobs/emails", control.Limit{By: control.ByKey, Key: "acme", Concurrency: 9}))
	reports := d.Queue(sqlq.Jobs("reports", "reports"))
	batches := batch.New(reports, batch.Options{})
	require.NoError(t, reports.CreateTable(ctx))
	require.NoError(t, batches.CreateTable(ctx))
	b, err := batches.Create(ctx, batch.Name("import"))
	require.NoError(t, err)
	require.NoError(t, b.Publish(ctx, settle.Message{}))

	d.consume(ctl, scheduler)
	for _, kind := range []string{"retry", "invalid", "snooze", "hang"} {
		d.publish(1, settle.Message{Type: kind, Body: []byte(`{"order":1}`)})
	}
	for _, state := range []sqlq.JobState{sqlq.JobRetrying, sqlq.JobDead, sqlq.JobScheduled, sqlq.JobRunning, sqlq.JobCompleted} {
		d.await(state, 1)
	}
	d.publish(51, settle.Message{Delay: time.Hour}) // a second page
	time.Sleep(time.Minute)                         // the worker reports
	return d.standalone(settleui.Options{
		Control: ctl, Tables: []sqlq.Browser{d.emails, reports}, Outboxes: []*outbox.Box{box}, Schedulers: []*schedule.Scheduler{scheduler},
		ScheduleStores: []*schedule.Store{store}, Batches: []*batch.Batches{batches},
	})
}

// The test starts at the first page. It follows one link of each kind, because filters combine without end.
func TestLinks_OfEveryPageLeadToAPage(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		v := withEverySection(d)
		seen := make(map[string]bool)
		titles := make(map[string]bool)
		for pages := []view{v.open("?")}; len(pages) > 0; pages = pages[1:] {
			page := pages[0]
			title := pageTitle.FindString(page.html)
			titles[strings.TrimPrefix(strings.Split(title, " · ")[0], "<title>")] = true
			if current := currentLink.FindStringSubmatch(page.html); current != nil {
				assert.Equal(t, title, pageTitle.FindString(v.open(html.UnescapeString(current[1])).html), "the current layout of %s", page.address)
			}
			for _, address := range linksOf(page) {
				address, _, _ = strings.Cut(address, "#")
				if address == "" {
					continue
				}
				require.True(t, strings.HasPrefix(address, "?"), "%s links to %s", page.address, address)
				query, err := url.ParseQuery(address[1:])
				require.NoError(t, err, "%s links to %s", page.address, address)
				if kind := kindOf(query); !seen[kind] {
					seen[kind] = true
					next := v.open(address)
					assert.Equal(t, http.StatusOK, next.code, "%s links to %s: %s", page.address, address, next.text())
					pages = append(pages, next)
				}
			}
		}
		t.Log(len(seen), "pages")
		for _, title := range []string{
			"Waiting jobs", "Job", "Dead letters", "Dead letter", "Edit and redrive", "Retrying jobs by cause", "Retries and dead letters by cause",
			"Schedules", "Batch", "Workers", "Pause and limits", "Redrive 1 dead letter?",
		} {
			assert.Contains(t, titles, title)
		}
	})
}
