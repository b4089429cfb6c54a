package settleui_test

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

func TestRunAgain_RunsACopyOfACompletedJob(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		v := d.consume(nil)
		d.publish(2, settle.Message{})
		d.await(sqlq.JobCompleted, 2)
		list := d.at("state", "completed")
		readOnly := d.standalone(settleui.Options{ReadOnly: true})
		assert.NotContains(t, readOnly.open(list).text(), "Run again")
		assert.Equal(t, http.StatusForbidden, readOnly.post(list, "do", "again", "pick", "1").code)

		assert.Contains(t, v.open(d.at("job", "1")).text(), "Run again")
		asked := v.post(list, "ask", "again", "pick", "1")
		assert.Contains(t, asked.text(), "Run 1 completed job again?")
		assert.Contains(t, asked.confirm(), "1 job enqueued again")
		d.await(sqlq.JobCompleted, 3)
	})
}

func TestSchedules_RunNow(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		scheduler := &schedule.Scheduler{DB: d.DB, Entries: []schedule.Entry{{
			Name: "Digest", When: schedule.Cron("0 0 1 1 *", "UTC"), To: d.emails,
			Message: func(time.Time) settle.Message { return settle.Message{Unique: settle.Unique{Key: "digest"}} },
		}}}
		require.NoError(t, scheduler.CreateTable(t.Context()))
		options := settleui.Options{Schedulers: []*schedule.Scheduler{scheduler}}
		page := d.standalone(options).open("?view=schedules")

		options.ReadOnly = true
		readOnly := page
		readOnly.visitor = d.standalone(options)
		assert.NotContains(t, readOnly.visitor.open(page.address).text(), "Run now")
		assert.Equal(t, http.StatusForbidden, readOnly.submit().code)
		assert.Equal(t, http.StatusNotFound, page.submit("entry", "absent").code)
		assert.Zero(t, d.count(sqlq.JobReady))

		assert.Contains(t, page.submit().text(), "A job of “Digest” was enqueued")
		assert.Contains(t, d.log.String(), `msg="schedule run from web UI"`)
		assert.Contains(t, page.visitor.open(page.address).submit().text(), "another job holds the unique key")
		assert.Equal(t, 1, d.count(sqlq.JobReady))
		status, err := scheduler.Status(t.Context())
		require.NoError(t, err)
		assert.True(t, status[0].LastJob.Manual, "the manual run is the last run")
		assert.NotContains(t, page.visitor.open("?view=schedules&result=forged").text(), "forged")
	})
}

func TestOverview_DoesNotTimeALimitWaitFromTheStart(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		rt := &settle.Runtime{Logger: d.log.logger()}
		rt.Handle(d.emails, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Rate: settle.Rate{PerSecond: 0.001}})
		v := &visitor{t: t, page: settleui.New(rt, settleui.Options{})}
		run(t, rt)
		d.publish(2, settle.Message{})
		v.await("", "waiting for a limit")
		text := v.open("").text()
		assert.Regexp(t, `jobs/emails sqlite open for \S+ \w+ , now waiting for a limit Pause`, text)
		assert.NotContains(t, text, `table "jobs"`, "the queue has one name")
		assert.NotContains(t, text, "Delayed")
	})
}
