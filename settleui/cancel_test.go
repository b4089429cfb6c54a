package settleui_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestCancel_ChangesTheConfirmedJobsOnceOnAnyReplica(t *testing.T) {
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		cancelled := append(d.enqueue(2, settle.Message{Key: "acme"}), d.enqueue(2, settle.Message{Key: "acme", Delay: time.Hour})...)
		kept := d.enqueue(1, settle.Message{Key: "globex"})
		asked := d.replica(d.control).post(d.list(sqlq.JobWaiting, "key", "acme"), "ask", "cancel", "all", "on")
		assert.Contains(t, asked.text(), "Cancel 4 waiting jobs")
		kept = append(kept, d.enqueue(1, settle.Message{Key: "acme"})...)

		result := asked.on(d.replica(d.control)).confirm()
		assert.Contains(t, result, "4 jobs cancelled")
		assert.NotRegexp(t, "could not|unfinished", result)
		assert.ElementsMatch(t, cancelled, d.in(sqlq.JobCompleted))
		assert.ElementsMatch(t, kept, d.in(sqlq.JobWaiting))
		assert.Equal(t, http.StatusConflict, asked.submit().code)
	})
}

func TestCancel_NamesTheUnfinishedJobsThatItLeaves(t *testing.T) {
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		ids := d.enqueue(6, settle.Message{Key: "acme"})
		d.start(ids[0], ids[1], ids[2], d.enqueue(1, settle.Message{Key: "globex"})[0])
		v := d.replica(nil)
		ready := v.post(d.list(sqlq.JobReady, "key", "acme"), "ask", "cancel", "pick", ids[5]).confirm()
		assert.NotContains(t, ready, "unfinished", "other states do not count")

		asked := v.post(d.list(sqlq.JobWaiting, "key", "acme"), "ask", "cancel", "all", "on")
		d.fail(ids[1])
		require.NoError(t, d.orders.Cancel(t.Context(), ids[2]))
		d.start(ids[3])
		result := asked.confirm()
		assert.Contains(t, result, "1 job cancelled")
		assert.Contains(t, result, "1 job could not be cancelled")
		assert.Contains(t, result, fmt.Sprintf("3 matching jobs are still unfinished: #%s (running), #%s (retrying), #%s (running).", ids[0], ids[1], ids[3]))

		list := v.open(d.list(sqlq.JobWaiting))
		assert.ElementsMatch(t, []string{ids[0], ids[3]}, list.follow("List the running").ids())
		other := v.post(d.list(sqlq.JobWaiting, "key", "acme"), "ask", "cancel", "all", "on").submit()
		require.Eventually(t, func() bool {
			other = v.open(other.address)
			return strings.Contains(other.address, "result=")
		}, timeout, 10*tick)
		assert.Contains(t, d.replica(nil).open(other.address).text(), "2 matching jobs are still unfinished")
	})
}

func TestCancel_AccountsForTheConfirmedCount(t *testing.T) {
	services.Extended(t)
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		ids := d.enqueue(1104, settle.Message{})
		asked := d.replica(nil).post(d.list(sqlq.JobReady), "ask", "cancel", "all", "on")
		if !assert.Contains(t, asked.text(), "Cancel 1,104 ready jobs") {
			return
		}
		d.start(ids[:4]...)
		result := asked.confirm()
		assert.Contains(t, result, "1,100 jobs cancelled")
		assert.Contains(t, result, "4 jobs could not be cancelled: the job had changed its state or was gone (4 times)")
		assert.ElementsMatch(t, ids[:4], d.in(sqlq.JobUnfinished))
	})
}

func TestReport_AccountsForEveryConfirmedJobAndDeadLetter(t *testing.T) {
	for _, c := range []struct {
		state, to, ask string
		confirmed      int
		want           string
	}{
		{"scheduled", "emails", "run", 1204, "1,054 jobs set to run now .* 150 jobs could not be set to run now: .*or was gone \\(150 times\\)"},
		{"dead", "emails.dead", "delete", 1204, "1,054 dead letters deleted .* 150 dead letters could not be deleted: .*or deleted \\(150 times\\)"},
		{"dead", "emails.dead", "send back", 1204, "1,054 dead letters redriven .* 150 dead letters could not be redriven: .*or deleted \\(150 times\\)"},
		{"scheduled", "emails", "cancel", 200, "50 jobs cancelled .* 150 jobs could not be cancelled: .*(\\(150 times\\)|\\(100 times\\) .* \\(50 times\\))"},
	} {
		t.Run(c.ask, func(t *testing.T) {
			t.Parallel()
			inEachScope(t, func(t *testing.T, d *database, at func(...string) string) {
				d.publish(c.confirmed, settle.Message{To: c.to, Delay: time.Hour})
				if c.state == "dead" {
					d.exec("UPDATE jobs SET attempt = 2, retry_after = created_at")
				}
				o := actionOptions()
				o.Tables = []sqlq.Browser{d.emails}
				v := &visitor{t: t, page: idle(t, d.emails, "emails.dead", o).page}
				asked := v.post(at("state", c.state), "ask", c.ask, "all", "on")
				d.exec("DELETE FROM jobs WHERE id <= 150")
				assert.Regexp(t, c.want, asked.confirm())
			})
		})
	}
}

func TestCancel_FollowsAJobThatItsConfirmationNames(t *testing.T) {
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		v := d.replica(nil)
		ids := d.enqueue(5, settle.Message{Delay: time.Hour})
		becomeDue := func(id string) { require.NoError(t, d.orders.Reschedule(t.Context(), id, 0)) }

		asked := d.askOnJobPage(v, ids[0], "cancel")
		becomeDue(ids[0])
		assert.Contains(t, asked.confirm(), "1 job cancelled", "it became due after the confirmation was opened")

		becomeDue(ids[1])
		asked = v.post(d.list(sqlq.JobScheduled), "ask", "cancel", "pick", ids[1])
		require.Contains(t, asked.text(), "Cancel 1 waiting job", "it became due before")
		assert.Contains(t, asked.confirm(), "1 job cancelled")

		asked = d.askOnJobPage(v, ids[2], "priority")
		becomeDue(ids[2])
		assert.Contains(t, asked.confirm("priority", "3"), "1 job reprioritized")

		d.start(ids[2])
		asked = d.askOnJobPage(v, ids[2], "cancel")
		d.fail(ids[2])
		assert.Contains(t, asked.confirm(), "1 job cancelled", "it was running, and now waits for a retry")

		asked = v.post(d.list(sqlq.JobScheduled), "ask", "cancel", "all", "on")
		becomeDue(ids[3])
		becomeDue(ids[4])
		d.start(ids[4])
		assert.Regexp(t, "1 job cancelled .* 1 job could not be cancelled", asked.confirm())
		assert.Equal(t, ids[4:], d.in(sqlq.JobUnfinished), "a job that has started is left")
	})
}

func TestCancel_OfAPeriodSparesJobsBeyondEitherEnd(t *testing.T) {
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		d.source = "table jobs"
		due := d.enqueue(2, settle.Message{})
		soon := d.enqueue(1, settle.Message{Delay: 50 * time.Minute})
		tomorrow := d.enqueue(1, settle.Message{Delay: 24 * time.Hour})
		v := d.replica(nil)
		past := v.open(d.list(sqlq.JobWaiting)).follow("Last hour")
		assert.ElementsMatch(t, due, past.ids())
		assert.Contains(t, v.post(past.address, "ask", "cancel", "all", "on").confirm(), "2 jobs cancelled")
		assert.ElementsMatch(t, slices.Concat(soon, tomorrow), d.in(sqlq.JobWaiting))
		assert.Equal(t, 2, sqltest.One[int](t, d.db, "SELECT COUNT(*) FROM jobs WHERE final_state = 'cancelled'"))
	})
}

func TestPeriods_EndAtThePresent(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{})
		time.Sleep(10 * time.Second)
		d.publish(1, settle.Message{Delay: 5 * time.Second})
		v := d.standalone(actionOptions())
		for _, length := range []string{"hour", "day", "week"} {
			past := v.open(inTable("state", "waiting")).follow("Last " + length)
			assert.Equal(t, []string{"1"}, past.ids(), length)
			assert.Contains(t, past.html, `aria-current="page">Last `+length)
			next := v.open(inTable("state", "scheduled")).follow("Next " + length)
			assert.Contains(t, next.html, `aria-current="page">Next `+length)
			assert.Equal(t, []string{"2"}, next.follow("Waiting").ids(), length)
		}
		past := v.open(inTable("state", "waiting")).follow("Last hour")
		time.Sleep(10 * time.Second)
		assert.Contains(t, v.open(past.address).html, `aria-current="page">Last hour`)
	})
}
