package settleui_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/schedule"
)

func TestOverview_QueueWithoutALiveWorkerIsNeverActive(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(3, settle.Message{})
		v := d.standalone(settleui.Options{Control: newControl(d)})
		for _, address := range []string{"", d.at("state", "ready"), limitsOfEmails} {
			assert.NotContains(t, v.open(address).html, "state open", address)
		}
		assert.Regexp(t, `Needs attention jobs/emails No live worker.* do not report.* no live worker Pause`, v.open("").text())
		assert.Contains(t, v.open("").follow("Workers of jobs/emails").text(), "No worker has reported for this queue")

		d.consume(newControl(d))
		v.await("", "active Pause")
		v.await("", "Nothing needs attention")
		assert.Contains(t, v.open(d.at("state", "ready")).text(), "active History")
		assert.Regexp(t, `pid \d+ live .* jobs/emails \d of 4 busy`, v.open("?view=workers").text())
	})
}

func TestFleetPages_NeedControl(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		v := newDatabase(t).consume(nil)
		assert.Contains(t, v.open("").text(), "Not checked: other processes")
		assert.Equal(t, http.StatusNotFound, v.open("?view=workers").code)
		assert.Equal(t, http.StatusNotFound, v.open("?view=history").code)
	})
}

// The queue is on a broker, and the UI runs in another process that cannot reach that broker.
func TestHistory_ShowsOtherProcessesByTypeAndPeriod(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDatabase(t)
		v := d.standalone(settleui.Options{Control: newControl(d)})
		assert.Contains(t, v.open("?view=history").text(), "No history yet")
		orders := new(settlemem.Broker).Queue("orders")
		rt := &settle.Runtime{Logger: d.log.logger(), Control: newControl(d)}
		rt.Handle(orders, func(_ context.Context, job *settle.Delivery) settle.Outcome {
			time.Sleep(time.Second)
			if job.Type == "refund" {
				return settle.DeadLetter(errors.New("declined"))
			}
			return settle.Ack()
		}, settle.Options{Workers: 1, DeadLetter: "orders.dead"})
		run(t, rt)
		time.Sleep(250 * time.Millisecond) // reports are written at whole seconds, and must not fall between two jobs
		require.NoError(t, orders.Publish(t.Context(), settle.Message{Type: "refund"}, settle.Message{Type: "refund"}))
		for range 398 {
			require.NoError(t, orders.Publish(t.Context(), settle.Message{Type: "<b>charge"}))
		}
		time.Sleep(100*time.Second + 250*time.Millisecond)

		overview := v.open("")
		assert.Regexp(t, `orders Backlog of \d+, reported .* empty in about 5 min of orders active`, overview.text())
		page := overview.follow("History of orders") // the link in the alert about new dead letters
		assert.Regexp(t, `Trend empty in about 5 min .* Busy workers 1 of 1`, page.text())
		assert.Regexp(t, `Mean time <b>charge \d\d 0 0 0 1 s refund 0 0 0 2 1 s`, page.text())
		assert.Regexp(t, `aria-label="Jobs in the last hour: \d\d completed, 0 snoozed, 0 retried, 2 dead."`, page.html)
		assert.Contains(t, page.text(), "400 200 0")
		assert.Contains(t, page.text(), "1 h ago 30 min ago now")
		assert.Regexp(t, `Jobs per 15 min \d\d completed .* 1 d ago 12 h ago now`, page.follow("Last day").text())
		assert.Regexp(t, `Jobs per 1 h \d\d completed .* 7 d ago 3.5 d ago now`, page.follow("Last week").text())
		assert.Equal(t, http.StatusBadRequest, v.open("?view=history&span=year").code)
		assert.Contains(t, overview.submit().text(), "paused Resume")
		assert.Contains(t, v.open("").follow("Pause and limits of orders").text(), "paused Resume")
	})
}

func TestOverview_LinksDeadLettersAndOverdueSchedules(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDatabase(t)
		scheduler := &schedule.Scheduler{DB: d.DB, Entries: []schedule.Entry{{
			Name: "digest", When: schedule.Every(time.Second), To: d.emails,
			Message: func(time.Time) settle.Message { return settle.Message{Type: "poison", Key: "ann"} },
		}}}
		require.NoError(t, scheduler.CreateTable(t.Context()))
		d.consume(newControl(d))
		briefly, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
		defer cancel()
		require.NoError(t, scheduler.Run(briefly))
		time.Sleep(70 * time.Second)

		overview := d.standalone(settleui.Options{Control: newControl(d), Schedulers: []*schedule.Scheduler{scheduler}}).open("")
		assert.Contains(t, overview.follow("Dead letters of jobs/emails").text(), "rejected: ann")
		assert.Regexp(t, `The schedule digest is overdue[^<]*</span> <a href="\?view=schedules">`, overview.html)
	})
}
