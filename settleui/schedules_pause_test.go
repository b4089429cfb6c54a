package settleui_test

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

func TestSchedules_PauseAndResume(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		entry := startEntry("Zebra", d.emails)
		entry.When = schedule.Every(time.Minute)
		_, own := d.runSchedules(d.emails, "emails.dead", entry, startEntry("other", d.emails))
		schedulers := []*schedule.Scheduler{{DB: d.DB}} // as in settle ui
		operator := d.standalone(settleui.Options{Schedulers: schedulers})
		runsInAMinute := func() int {
			before := d.count(sqlq.JobCompleted)
			time.Sleep(time.Minute)
			synctest.Wait()
			return d.count(sqlq.JobCompleted) - before
		}

		page := operator.open(schedulesView).scheduleRow("zebra").submit()
		assert.Equal(t, []string{"zebra", "other"}, page.scheduleNames(), "paused entries are listed first")
		assert.Equal(t, []string{"Zebra"}, own.open(schedulesView).follow("Paused").scheduleNames())
		assert.Contains(t, d.log.String(), `msg="schedule paused from web UI"`)
		assert.Zero(t, runsInAMinute())

		reader := d.standalone(settleui.Options{Schedulers: schedulers, ReadOnly: true})
		row := reader.open(schedulesView).scheduleRow("zebra")
		assert.Contains(t, row.text(), "paused")
		assert.NotContains(t, row.html, "<form")
		row = operator.open(schedulesView).scheduleRow("zebra")
		require.Contains(t, row.text(), "Resume zebra")
		row.visitor = reader
		assert.Equal(t, http.StatusForbidden, row.submit().code)
		assert.Zero(t, runsInAMinute())

		row.visitor = operator
		assert.NotContains(t, row.submit().text(), "Paused 1")
		assert.Equal(t, 1, runsInAMinute())

		missing := operator.post(schedulesView, "do", "pause", "scheduler", "."+schedulers[0].Name(), "entry", "absent")
		assert.Equal(t, http.StatusNotFound, missing.code)
		assert.Contains(t, missing.text(), `has no entry "absent"`)
	})
}
