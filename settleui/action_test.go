package settleui_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

func TestActions_ChangeOnlyTheSelectedJobs(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(5, settle.Message{Type: "welcome", Delay: time.Hour})
		v := d.standalone(settleui.Options{})
		list := d.at("state", "scheduled")

		page := v.post(list, "ask", "run", "pick", "1", "pick", "2")
		assert.Contains(t, page.text(), "Run 2 scheduled jobs now?")
		assert.Zero(t, d.count(sqlq.JobReady), "nothing changes before the confirmation")
		assert.Contains(t, page.confirm(), "2 jobs set to run now")
		assert.Equal(t, []string{"1", "2"}, v.open(d.at("state", "ready")).ids())

		assert.Contains(t, v.post(d.at("state", "ready"), "ask", "priority", "pick", "2").confirm("priority", "9"), "1 job reprioritized")
		assert.Equal(t, []string{"2", "1"}, v.open(d.at("state", "ready")).ids())

		require.NoError(t, d.emails.Cancel(t.Context(), "1"))
		page = v.post(list, "ask", "cancel", "pick", "1", "pick", "3", "pick", "4")
		assert.Contains(t, page.text(), "Cancel 2 scheduled jobs?")
		assert.Contains(t, page.text(), "no longer waiting were left out")
		d.exec("UPDATE jobs SET locked_until = retry_after, retry_after = created_at WHERE id = 4")
		result := page.confirm()
		assert.Contains(t, result, "1 job cancelled")
		assert.Contains(t, result, "1 job could not be cancelled: the job had changed its state")
		assert.Equal(t, []string{"5"}, v.open(list).ids())
		assert.Equal(t, 1, d.count(sqlq.JobReady))

		for _, want := range []string{`asked=run .*ids="\[1 2\]" done=2`, `asked=priority .*priority=9 done=1`, `asked=cancel .*done=1 refused=1`} {
			assert.Regexp(t, `msg="jobs changed from web UI" .*`+want, d.log.String())
		}
	})
}

// selectionSizes covers both kinds of bulk selection: up to 1,000 matches are selected by ID, and
// more than that by arrival time.
var selectionSizes = []int{3, 1010}

func TestBulkAction_LeavesLaterJobs(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		for _, n := range selectionSizes {
			d := newDatabase(t)
			d.publish(n, settle.Message{Type: "welcome"})
			d.publish(1, settle.Message{Type: "invoice"})
			page := d.standalone(settleui.Options{}).post(d.at("state", "ready", "type", "welcome"), "ask", "cancel", "all", "on")
			d.publish(2, settle.Message{Type: "welcome"})
			page.visitor = d.standalone(settleui.Options{}) // another replica
			assert.Contains(t, strings.ReplaceAll(page.confirm(), ",", ""), fmt.Sprint(n, " jobs cancelled"))
			assert.Equal(t, 3, d.count(sqlq.JobReady))
		}
	})
}

func TestBulkAction_NeverExceedsTheConfirmedCount(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{Delay: time.Hour})
		d.publish(1010, settle.Message{})
		page := d.standalone(settleui.Options{}).post(d.at("state", "ready"), "ask", "priority", "all", "on")
		assert.Contains(t, page.text(), "1,010 ready jobs")
		require.NoError(t, d.emails.Reschedule(t.Context(), "1", 0)) // an older job enters the state
		d.await(sqlq.JobReady, 1011)
		assert.Contains(t, page.confirm("priority", "7"), "nothing was changed: 1,011 jobs match now, but 1,010 were confirmed")
		assert.Equal(t, 1011, d.count(sqlq.JobReady))
	})
}

func TestBulkAction_LeavesLaterDeadLetters(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		for _, n := range selectionSizes {
			for _, timed := range []bool{true, false} {
				var broker settlemem.Broker
				add := func(n int, at time.Time) {
					for range n {
						headers := settle.Headers{settle.HeaderDeadCause: "a"}
						if timed {
							headers[settle.HeaderDeadAt] = fmt.Sprint(at.UnixMilli())
						}
						require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), settle.Message{Headers: headers}))
					}
				}
				skewed := time.Now().Add(-time.Hour) // the backend's clock is behind
				add(n, skewed)
				v := &visitor{t: t, page: idle(t, broker.Queue("orders"), "orders.dead", settleui.Options{}).page}
				assert.NotContains(t, v.open(dead()).html, `name="do"`, "every bulk button asks first")
				page := v.post(dead(), "ask", "delete", "all", "on")
				add(2, skewed.Add(time.Second))
				page.confirm()
				left := 2
				if !timed && n > 1000 {
					left += n - 1000
					assert.Contains(t, page.text(), "repeat the action for the rest")
				}
				assert.Equal(t, left, broker.Queue("orders.dead").Len(), "%d, timed: %v", n, timed)
			}
		}
	})
}

func TestDeadLetters_SelectionIsRedrivenOrDeleted(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	d.publish(2, settle.Message{Type: "welcome"})
	d.publish(2, settle.Message{Type: "invoice"})
	t.Run("dead-letter them", func(t *testing.T) {
		(&database{t: t, emails: d.emails}).consume(nil)
		d.await(sqlq.JobDead, 4)
	})
	v := d.standalone(settleui.Options{})
	assert.Contains(t, v.post(d.at("state", "dead"), "ask", "send back", "pick", "1").confirm(), "1 dead letter redriven")
	assert.Contains(t, v.post(d.at("state", "dead", "type", "invoice"), "ask", "delete", "all", "on").confirm(), "2 dead letters deleted")
	assert.Equal(t, []string{"2"}, v.open(d.at("state", "dead")).ids())
	assert.Equal(t, []string{"1"}, v.open(d.at("state", "ready")).ids())
	assert.Contains(t, v.post(d.at(), "ask", "delete", "all", "on").confirm(), "No dead letters")
	assert.Regexp(t, `msg="dead letters changed from web UI" .*asked=delete .*type=invoice .*done=2`, d.log.String())
}

func TestEdit_RedrivesTheNewBody(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		var broker settlemem.Broker
		for _, body := range []string{"{\n\"to\":\"ann@\"}", "\x00\x01"} {
			require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), settle.Message{
				Type: "welcome", Body: []byte(body), Headers: settle.Headers{settle.HeaderDeadSource: orders},
			}))
		}
		log := new(logBuffer)
		v := &visitor{t: t, page: idle(t, broker.Queue("orders"), "orders.dead", settleui.Options{Logger: log.logger()}).page}
		editor := v.open(dead("letter", "1")).follow("Edit and redrive")

		rejected := editor.submit("body", `{"to": "my work`)
		assert.Equal(t, http.StatusBadRequest, rejected.code)
		assert.Contains(t, rejected.text(), `{"to": "my work`, "the user's text is kept")
		assert.Equal(t, http.StatusBadRequest, editor.submit().code, "a missing body is not an empty body")
		assert.Zero(t, broker.Queue("orders").Len())

		assert.Contains(t, editor.submit("body", "{\r\n\"to\":\"ann@example.com\"}").text(), "1 dead letter redriven")
		sent := broker.Queue("orders").Messages()
		require.Len(t, sent, 1)
		assert.Equal(t, "{\n\"to\":\"ann@example.com\"}", string(sent[0].Body))
		assert.Equal(t, "welcome", sent[0].Type)
		assert.Equal(t, http.StatusConflict, editor.submit("body", "{}").code, "a second submission redrives nothing")
		assert.Equal(t, 1, strings.Count(log.String(), "dead letter edited and redriven from web UI"))

		assert.NotContains(t, v.open(dead("letter", "2")).text(), "Edit")
		assert.Equal(t, http.StatusBadRequest, v.post(dead("letter", "2"), "do", "edit", "body", "text").code)
		binary, err := deadletter.Get(t.Context(), broker.Queue("orders").DeadLetters("orders.dead"), "2")
		require.NoError(t, err)
		assert.Equal(t, "\x00\x01", string(binary.Message.Body))
	})
}

func TestReadOnly_IsEnforcedOnTheServer(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		require.NoError(t, ctl.SetLimit(t.Context(), "jobs/emails", control.Limit{Concurrency: 3}))
		d.publish(1, settle.Message{Type: "invalid"})
		d.publish(1, settle.Message{Delay: time.Hour})
		d.consume(nil)
		d.await(sqlq.JobDead, 1)
		v := d.standalone(settleui.Options{Control: ctl, ReadOnly: true, MayChange: func(*http.Request) bool { return true }})
		for _, address := range []string{"", d.at(), d.at("state", "scheduled"), d.at("state", "dead"), d.at("job", "2"), d.at("letter", "1"), "?view=limits", limitsOfEmails + "&by="} {
			page := v.open(address)
			assert.Equal(t, http.StatusOK, page.code)
			assert.Contains(t, page.text(), "Read-only")
			assert.NotRegexp(t, `<button|name="pick"`, page.html, address)
			for _, do := range []string{"run", "cancel", "priority", "send back", "delete", "edit", "pause", "resume", "stop", "set limit", "remove limit"} {
				assert.Equal(t, http.StatusForbidden, v.post(address, "do", do, "pick", "2", "priority", "1", "body", "x", "concurrency", "1").code)
			}
		}
		assert.Equal(t, http.StatusForbidden, v.open(d.at("letter", "1", "edit", "")).code)
		assert.Equal(t, http.StatusForbidden, v.open(d.at("ask", "delete")).code)
		assert.NotContains(t, d.log.String(), "web UI")
		assert.Equal(t, 1, d.count(sqlq.JobScheduled))
	})
}

// Only one of two replicas runs the redrive. Behind a load balancer, the progress page and Stop must
// still reach that replica. The other replica cannot stop the redrive, but can show its result.
func TestProgress_BehindALoadBalancer(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{}, "a", "a", "a")
		other := idle(t, s.Queue("orders"), "orders.dead", settleui.Options{}).page
		reached := make(chan struct{})
		proceed := make(chan struct{})
		s.FailPublish = func(_ string, m settle.Message) error {
			if m.ID == "m1" {
				close(reached)
				<-proceed
			}
			return nil
		}
		close(s.healthy)
		var requests atomic.Int64
		balanced := &visitor{t: t, page: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			[]http.Handler{s.page, other, other}[(requests.Add(1)-1)%3].ServeHTTP(w, r)
		})}
		progress := balanced.post(dead(), "do", "send back")
		<-reached
		address := "?" + progress.address[strings.Index(progress.address, "source="):] // without the hop count
		assert.Contains(t, balanced.open(address).text(), "1 dead letter redriven so far")

		wrong := &visitor{t: t, page: other}
		assert.Contains(t, wrong.open(address).text(), "does not run the operation")
		assert.Contains(t, wrong.open(address).submit().text(), "It was not stopped")

		assert.Contains(t, balanced.open(address).submit().text(), "In progress")
		close(proceed)
		direct := &visitor{t: t, page: s.page}
		direct.await(address, "Stopped before completion")
		// The progress page has that text shortly before it redirects to the result.
		require.Eventually(t, func() bool { return direct.open(address).address != address }, timeout, 10*tick)
		result := wrong.open(direct.open(address).address).text()
		assert.Contains(t, result, "2 dead letters redriven")
		assert.Contains(t, result, "The operation ended early")
	})
}
