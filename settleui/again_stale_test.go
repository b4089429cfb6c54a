package settleui_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

func TestRunAgain_MakesOtherOpenConfirmationsStale(t *testing.T) {
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		ids := d.enqueue(2, settle.Message{})
		for _, id := range ids {
			require.NoError(t, d.orders.Cancel(t.Context(), id))
		}
		v := d.replica(nil)
		assert.NotContains(t, v.open(d.pageOf("job", ids[0])).text(), "was run again")
		first := d.askOnJobPage(v, ids[0], "again")
		second := d.askOnJobPage(v, ids[0], "again")
		all := v.post(d.list(sqlq.JobCompleted), "ask", "again", "all", "on")

		assert.Contains(t, first.confirm(), "1 job enqueued again")
		const stale = "1 job could not be enqueued again: the job had already been run again"
		assert.Contains(t, second.on(d.replica(nil)).confirm(), stale)
		assert.Contains(t, d.replica(nil).open(first.address).confirm(), stale, "reloading a confirmation does not renew it")
		require.Len(t, d.in(sqlq.JobReady), 1)
		assert.Contains(t, d.replica(nil).open(d.pageOf("job", ids[0])).text(), "This job was run again")
		assert.NotContains(t, v.open(d.pageOf("job", ids[1])).text(), "was run again")
		assert.Regexp(t, "1 job enqueued again .* "+stale, all.confirm())

		for copies := 3; copies <= 4; copies++ {
			var open []view
			for range 3 {
				open = append(open, d.askOnJobPage(d.replica(nil), ids[0], "again"))
			}
			var clicks sync.WaitGroup
			for _, asked := range open {
				clicks.Go(func() { asked.confirm() })
			}
			clicks.Wait()
			require.Len(t, d.in(sqlq.JobReady), copies, "one of the new confirmations takes effect")
		}
		assert.Contains(t, second.confirm(), stale)
	})
}

func TestRunAgain_IsRecordedAfterAnEarlierRecordHasExpired(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.addCompleted(1)
		v := d.standalone(actionOptions())
		ask := func() view { return v.post(d.at("state", "completed"), "ask", "again", "pick", "1") }
		ask().confirm()
		time.Sleep(sqlq.RunAgainMemory + time.Minute)
		first, second := ask(), ask()
		assert.Contains(t, first.confirm(), "1 job enqueued again")
		assert.Contains(t, second.confirm(), "0 jobs enqueued again")

		third := ask()
		assert.Contains(t, v.post(d.at("state", "completed"), "do", "again", "pick", "1").text(), "1 job enqueued again", "a script")
		assert.Contains(t, third.confirm(), "0 jobs enqueued again")
		assert.Equal(t, 3, d.count(sqlq.JobReady))
	})
}
