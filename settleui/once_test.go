package settleui_test

import (
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

func (d *database) exec(statement string) {
	d.t.Helper()
	_, err := d.SQL().Exec(statement)
	require.NoError(d.t, err)
}

// addCompleted fills an empty table with n completed jobs.
func (d *database) addCompleted(n int) {
	d.publish(n, settle.Message{})
	d.exec("UPDATE jobs SET processed_at = created_at")
}

// on returns the page as the browser has it when its next request reaches another replica.
func (p view) on(replica *visitor) view {
	p.visitor = replica
	return p
}

func TestRunAgain_EnqueuesOneCopyForConcurrentSubmissions(t *testing.T) {
	inEachScope(t, func(t *testing.T, d *database, at func(...string) string) {
		d.addCompleted(3)
		first := d.standalone(settleui.Options{})
		asked := first.post(at("state", "completed"), "ask", "again", "all", "on")
		var clicks sync.WaitGroup
		for _, replica := range []*visitor{first, first, d.standalone(settleui.Options{}), d.standalone(settleui.Options{})} {
			clicks.Go(func() { asked.on(replica).confirm() })
		}
		clicks.Wait()
		assert.Equal(t, 3, d.count(sqlq.JobReady))
		assert.Contains(t, asked.on(d.standalone(settleui.Options{})).confirm(), "the job had already been run again since this confirmation was opened (3 times)")

		assert.Contains(t, first.post(at("state", "completed"), "ask", "again", "pick", "1").confirm(), "1 job enqueued again", "a new confirmation")
		assert.Equal(t, 4, d.count(sqlq.JobReady))
	})
}

func TestRunAgain_EnqueuesOneCopyInATableWithoutUniqueKeys(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.addCompleted(1)
		table := d.emails.Table()
		table.Unique = ""
		o := settleui.Options{Tables: []sqlq.Browser{d.Queue(table)}, Control: newControl(d)}
		asked := d.standalone(o).post(d.at("state", "completed"), "ask", "again", "pick", "1")
		assert.Contains(t, asked.confirm(), "1 job enqueued again")
		assert.Contains(t, asked.on(d.standalone(o)).confirm(), "already been submitted")
		assert.Equal(t, 1, d.count(sqlq.JobReady))
	})
}

func TestRunAgain_ContinuesAfterAFailure(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.addCompleted(3)
		o := settleui.Options{Control: newControl(d)}
		asked := d.standalone(o).post(d.at("state", "completed"), "ask", "again", "all", "on")
		d.exec(`CREATE TRIGGER full BEFORE INSERT ON jobs WHEN NEW.queue = 'emails' AND
			(SELECT count(*) FROM jobs WHERE queue = 'emails') > 3 BEGIN SELECT RAISE(ABORT, 'full'); END`)
		assert.Contains(t, asked.confirm(), "1 job enqueued again")
		d.exec("DROP TRIGGER full")
		assert.Contains(t, asked.on(d.standalone(o)).confirm(), "2 jobs enqueued again")
		assert.Equal(t, 3, d.count(sqlq.JobReady))
	})
}

func TestRunNow_SparesAJobThatHasFailedSinceTheFirstSubmission(t *testing.T) {
	inEachScope(t, func(t *testing.T, d *database, at func(...string) string) {
		d.addFailed(1, settle.Message{Delay: time.Hour}, "declined")
		o := settleui.Options{Control: newControl(d)}
		asked := d.standalone(o).post(at("state", "retrying"), "ask", "run", "pick", "1")
		assert.Contains(t, asked.confirm(), "1 job set to run now")
		require.NoError(t, d.emails.Reschedule(t.Context(), "1", time.Hour))

		second := asked.submit()
		assert.Equal(t, http.StatusConflict, second.code)
		assert.Regexp(t, `Already done .* 1 job set to run now`, second.text())
		other := d.standalone(o)
		assert.Contains(t, asked.on(other).submit().text(), "already been submitted")
		assert.Equal(t, 1, d.count(sqlq.JobRetrying))

		back := other.open(asked.address)
		assert.Contains(t, back.text(), "already been submitted")
		assert.NotContains(t, back.html, "<button")
	})
}

func TestConfirmation_ExpiresBeforeItsRecord(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.addCompleted(1)
		v := d.standalone(settleui.Options{Control: newControl(d)})
		asked := v.post(d.at("state", "completed"), "ask", "again", "pick", "1")
		asked.confirm()
		time.Sleep(sqlq.RunAgainMemory + time.Minute)
		assert.Contains(t, asked.on(d.standalone(settleui.Options{})).submit().text(), "the confirmation has expired")
		assert.Equal(t, 1, d.count(sqlq.JobReady))

		v.post(d.at("state", "completed"), "ask", "again", "pick", "1").confirm()
		var records int
		require.NoError(t, d.SQL().QueryRow("SELECT count(*) FROM settle_control WHERE parent = 'actions'").Scan(&records))
		assert.Equal(t, 1, records, "the expired record is deleted")
	})
}

func TestConfirmation_WorksIfTheControlTableRejectsWrites(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{})
		v := d.standalone(settleui.Options{Control: newControl(d)})
		d.exec("CREATE TRIGGER denied BEFORE INSERT ON settle_control BEGIN SELECT RAISE(ABORT, 'denied'); END")
		asked := v.post(d.at("state", "ready"), "ask", "cancel", "pick", "1")
		assert.Contains(t, asked.confirm(), "1 job cancelled")
		assert.Contains(t, d.log.String(), "cannot record a confirmation for other replicas")
		assert.Equal(t, http.StatusConflict, asked.submit().code)
	})
}

func TestSchedules_EnqueueOneJobForEachPage(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		scheduler := &schedule.Scheduler{DB: d.DB, Entries: []schedule.Entry{{
			Name: "Digest", When: schedule.Cron("0 0 1 1 *", "UTC"), To: d.emails, Message: func(time.Time) settle.Message { return settle.Message{} },
		}}}
		require.NoError(t, scheduler.CreateTable(t.Context()))
		o := settleui.Options{Schedulers: []*schedule.Scheduler{scheduler}}
		for runs := 1; runs <= 3; runs++ {
			page := d.standalone(o).open("?view=schedules")
			d.exec("CREATE TRIGGER full BEFORE INSERT ON jobs BEGIN SELECT RAISE(ABORT, 'full'); END")
			assert.Equal(t, http.StatusConflict, page.submit().code)
			d.exec("DROP TRIGGER full")

			assert.Contains(t, page.submit().text(), "A job of “Digest” was enqueued")
			second := page.on(d.standalone(o)).submit()
			assert.Equal(t, http.StatusConflict, second.code)
			assert.Contains(t, second.text(), "had already been enqueued")
			assert.Equal(t, runs, d.count(sqlq.JobReady))
		}
	})
}

func TestStoredSchedules_TakeEachConfirmationOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		store := d.newStore("report")
		o := settleui.Options{ScheduleStores: []*schedule.Store{store}, Control: newControl(d)}
		rt := &settle.Runtime{Logger: d.log.logger()}
		rt.Add(store)
		run(t, rt)
		page := d.standalone(o).open("?view=schedules")
		otherTab := page.visitor.open(page.address)

		assert.Contains(t, page.submit().text(), "A run of “report” was requested")
		d.await(sqlq.JobReady, 1)
		assert.Contains(t, page.on(d.standalone(o)).submit().text(), "already been submitted")
		time.Sleep(time.Minute)
		assert.Equal(t, 1, d.count(sqlq.JobReady))

		assert.Contains(t, page.submit("do", "delete").text(), "The schedule “report” was deleted")
		second := otherTab.submit("do", "delete")
		assert.Equal(t, http.StatusGone, second.code)
		assert.Contains(t, second.text(), "Already done The schedule “report” had already been deleted")
	})
}

func TestEdit_RefusesAFormThatIsOlderThanTheDeadLetter(t *testing.T) {
	for name, body := range map[string]string{"another body": "second", "the same body": "first"} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, d *database) {
				v := d.consume(nil)
				d.publish(1, settle.Message{Type: "invalid", Body: []byte("first")})
				d.await(sqlq.JobDead, 1)
				stale := v.open(d.at("letter", "1")).follow("Edit and redrive")
				time.Sleep(time.Second)
				assert.Contains(t, v.open(stale.address).submit("body", body).text(), "1 dead letter redriven")
				d.await(sqlq.JobDead, 1)

				refused := stale.submit("body", "my work")
				assert.Equal(t, http.StatusConflict, refused.code)
				assert.Regexp(t, `redriven or deleted after you opened this form.* my work`, refused.text())
				assert.Equal(t, http.StatusConflict, refused.submit("body", "my work").code)
				assert.Equal(t, http.StatusConflict, v.open(stale.address).code, "a browser would restore the old text")
				assert.Equal(t, 1, strings.Count(d.log.String(), "edited and redriven"))

				fresh := v.open(d.at("letter", "1")).follow("Edit and redrive")
				assert.Contains(t, fresh.text(), "Arguments "+body)
				assert.Contains(t, fresh.submit("body", "third").text(), "1 dead letter redriven")
			})
		})
	}
}
