package settleui_test

import (
	"context"
	"errors"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

func TestQueues_EachCountLinksToItsJobs(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{Type: "hang"})
		d.publish(2, settle.Message{Type: "retry", Key: "ann", Body: []byte(`{"to":"ann"}`), Headers: settle.Headers{"tenant": "eu"}})
		d.publish(3, settle.Message{Type: "snooze"})
		d.publish(4, settle.Message{Body: []byte("finished")})
		d.publish(5, settle.Message{Type: "invalid", Key: "bob"})
		running := d.consume(nil)
		running.await("", "4 completed 3 snoozed 2 retried 5 dead")
		d.await(sqlq.JobRunning, 1)
		require.NoError(t, d.emails.WithQueue("reports").Publish(t.Context(), settle.Message{Type: "report.build"}))

		for _, v := range []*visitor{running, d.standalone(settleui.Options{})} {
			home := v.open("")
			for count, want := range map[string]string{
				"0 ready": "No ready jobs", "1 running": "hang", "2 retrying": "mailbox full", "3 scheduled": "1 snooze", "4 completed": "finished", "5 dead": "rejected: bob",
			} {
				assert.Contains(t, home.follow(count+" in jobs/emails").text(), want)
			}
			assert.NotContains(t, home.text(), "jobs/emails.dead")
			retrying := home.follow("2 retrying")
			job := retrying.follow(retrying.ids()[0]).text()
			for _, want := range []string{"Last error mailbox full", `"to": "ann"`, "tenant eu", "Attempts 1", "Snoozes 0", "Type retry", "Key ann", "Due in "} {
				assert.Contains(t, job, want)
			}
			scheduled := home.follow("3 scheduled")
			assert.Contains(t, scheduled.follow(scheduled.ids()[0]).text(), "Attempts 0 Snoozes 1")
			assert.Contains(t, v.open(d.at("job", home.follow("5 dead").ids()[0])).text(), "Redrives to emails")
			assert.Contains(t, v.open(d.at()).text(), "invalid", "the type is shown in the grouping by cause")
		}
		assert.Contains(t, d.standalone(settleui.Options{}).open("").follow("1 ready in jobs/reports").text(), "report.build")
		assert.NotContains(t, running.open("").text(), "jobs/reports")
	})
}

func TestList_FiltersAndPages(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(60, settle.Message{Type: "welcome", Key: "ann", Body: []byte("hello")})
		d.publish(2, settle.Message{Type: "invoice", Key: "bob", Body: []byte("100% Overdue")})
		d.publish(1, settle.Message{Type: "invoice", Key: "ann", ID: "invoice-7"})
		v := d.standalone(settleui.Options{})
		check := func(state string) {
			for want, filter := range map[int][]string{3: {"type", "invoice"}, 2: {"text", "% overdue"}, 1: {"id", " invoice-7 "}, 0: {"type", "welcome", "key", "bob"}} {
				assert.Len(t, v.open(d.at(append(filter, "state", state)...)).ids(), want, "%s %v", state, filter)
			}
			first := v.open(d.at("state", state, "key", "ann"))
			second := first.follow("Next page")
			assert.Len(t, slices.Compact(slices.Sorted(slices.Values(append(first.ids(), second.ids()...)))), 61)
			assert.Len(t, second.ids(), 11)
			assert.NotContains(t, second.text(), "Next page")
			assert.Equal(t, first.ids(), second.follow("First page").ids())
			assert.Len(t, v.open(d.at("state", state, "key", "bob")).follow("Clear").ids(), 50)
			assert.Contains(t, first.follow("Completed").address, "key=ann", "a tab keeps the filters")
			assert.Contains(t, v.open(d.at("state", "running", "id", "63")).follow("Look up this ID").text(), "invoice-7")
			assert.Contains(t, first.follow("welcome").address, "type=welcome")
		}
		check("ready")
		d.consume(nil)
		d.await(sqlq.JobDead, 63)
		check("dead")
	})
}

// timingOutTable is a table whose searches time out on their first page.
type timingOutTable struct{ sqlq.Browser }

func (h timingOutTable) WithQueue(name string) sqlq.Browser {
	return timingOutTable{h.Browser.WithQueue(name)}
}

func (h timingOutTable) Jobs(ctx context.Context, q sqlq.JobQuery) (sqlq.JobPage, error) {
	if q.After != "" {
		return h.Browser.Jobs(ctx, q)
	}
	q.Limit = 1
	page, err := h.Browser.Jobs(ctx, q)
	page.Jobs = nil
	page.Stopped = true
	return page, err
}

func TestList_SearchThatStoppedEarlyCanContinue(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(3, settle.Message{Body: []byte("needle")})
		page := d.standalone(settleui.Options{Tables: []sqlq.Browser{timingOutTable{d.emails}}}).open(d.at("state", "ready", "text", "needle"))
		assert.Contains(t, page.text(), "The search stopped early")
		assert.NotContains(t, page.text(), "Nothing matches")
		assert.Len(t, page.follow("Continue the search").ids(), 2)
	})
}

func TestList_BrokerSaysWhatItCannotDo(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		v := &visitor{t: t, page: serve(t, settleui.Options{}, "a").page}
		assert.Contains(t, v.open("").text(), "It cannot list, search or change waiting messages")
		assert.Len(t, v.open("").follow("1 dead in orders").ids(), 1)
		for _, page := range []view{v.open(dead("state", "ready")), v.open(dead("job", "1")), v.post(dead("state", "ready"), "do", "cancel", "pick", "1")} {
			assert.Equal(t, http.StatusBadRequest, page.code)
			assert.Contains(t, page.text(), "only queue tables can")
		}
	})
}

func TestPages_RejectBadInput(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{Delay: time.Hour})
		v := d.standalone(settleui.Options{})
		list := d.at("state", "scheduled")
		for want, page := range map[string]view{
			"unknown state":                  v.open(d.at("state", "lost")),
			"no longer in the queue":         v.open(d.at("job", "999")),
			"not configured":                 v.open("?view=limits"),
			"not in settleui.Options.Tables": v.open("?source=other"),
			"Nothing is selected":            v.post(list, "ask", "cancel"),
			"no jobs are selected":           v.post(list, "do", "cancel"),
			"unknown action":                 v.post(list, "do", "delete", "pick", "1"),
			"invalid priority":               v.post(list, "do", "priority", "pick", "1", "priority", "high"),
			"invalid time":                   v.post(d.at(), "do", "delete", "before", "yesterday"),
			"invalid form":                   v.post(d.at(), "do", "delete", "pick", strings.Repeat("1", 3<<20)),
			"set settleui.Options.Control":   v.post(d.at(), "do", "pause"),
		} {
			assert.Contains(t, []int{http.StatusBadRequest, http.StatusNotFound}, page.code, want)
			assert.Contains(t, page.text(), want)
		}
		assert.Equal(t, 1, d.count(sqlq.JobScheduled))
		assert.Panics(t, func() { settleui.NewStandalone(settleui.Options{Tables: []sqlq.Browser{nil}}) })
	})
}

func TestPages_ShowMarkupAsText(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		const text = `</textarea>` + markup
		table := d.emails.Table()
		table.GroupValue = text
		d.emails = d.Queue(table)
		m := settle.Message{ID: text, Type: text, Key: text, Body: []byte(text), Headers: settle.Headers{text: text}}
		d.publish(1, m)
		m.Delay = time.Hour
		d.publish(1, m)
		name := d.emails.Place().ControlName()
		require.NoError(t, ctl.SetLimit(t.Context(), name, control.Limit{By: control.ByHeader(text), Key: text, Concurrency: 1}))
		v := d.consume(ctl)
		d.await(sqlq.JobDead, 1)

		limits := "?" + form("view", "limits", "queue", name).Encode()
		for _, page := range []view{
			v.open(""),
			d.standalone(settleui.Options{}).open("").follow("1 scheduled"),
			v.open(d.at("state", "scheduled", "type", text, "key", text, "text", text, "id", text)),
			v.open(d.at("job", "2")),
			v.post(d.at("state", "scheduled", "type", text), "ask", "cancel", "all", "on"),
			v.open(d.at()),
			v.open(d.at("state", "dead")),
			v.open(d.at("letter", "1")).follow("Edit and redrive"),
			v.open("?view=limits"),
			v.open(limits).follow("Edit"),
		} {
			assert.Equal(t, http.StatusOK, page.code, page.text())
			assert.Contains(t, page.text(), "<script>alert(1)", page.address)
			assert.NotRegexp(t, `<script>|<img`, page.html, page.address)
		}
	})
}

func TestPackage_ImportsNoDriver(t *testing.T) {
	t.Parallel()
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", ".").Output()
	if errors.Is(err, exec.ErrNotFound) {
		t.Skip("the go command is not installed")
	}
	require.NoError(t, err)
	assert.Contains(t, string(out), "settle/sqlq/control")
	assert.NotRegexp(t, `pgx|mysql|sqlite|amqp|pulsar`, string(out))
}
