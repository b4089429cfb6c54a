package settleui_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq"
)

const (
	awaitsChildren = "Waits for the child jobs"
	isResumable    = "Resume this job"
)

func TestWorkflow_CancelAndDeleteCountDescendants(t *testing.T) {
	eachFlows(t, func(t *testing.T, f *flows) {
		id, _ := f.start(awaitsChildren, "child map ok slow slow")
		slow := f.awaitIn("leaves", sqlq.JobScheduled, 2)
		f.awaitIn("leaves", sqlq.JobCompleted, 1)
		f.awaitIn("flows", sqlq.JobScheduled, 2)

		assert.Regexp(t, `2 jobs are children of the unfinished job \d+\. A parent gets an error`, f.ask("leaves", sqlq.JobScheduled, "cancel", slow...).text())
		assert.NotRegexp(t, "descendant|children of", f.ask("", sqlq.JobScheduled, "cancel").text(), "the whole workflow is selected")
		needed := f.ask("leaves", sqlq.JobCompleted, "erase")
		assert.Contains(t, needed.text(), "will not be deleted while a parent needs the result")
		assert.Regexp(t, "1 job could not be deleted: .* needs its result", needed.confirm())

		cancel := f.ask("flows", sqlq.JobScheduled, "cancel", id)
		assert.Contains(t, cancel.text(), "3 unfinished descendant jobs are cancelled too.")
		assert.Contains(t, cancel.confirm(), "1 job cancelled")
		f.awaitIn("leaves", sqlq.JobCompleted, 3)
		f.awaitIn("flows", sqlq.JobCompleted, 2)

		assert.Contains(t, f.await(id, "cancelled").html, `name="ask" value="erase"`)
		assert.Contains(t, f.ask("flows", sqlq.JobCompleted, "erase", id).text(), "4 descendant jobs are deleted too.")
		all := f.ask("", sqlq.JobCompleted, "erase")
		assert.Regexp(t, "Delete 1 completed job in 1 queue.* 4 descendant jobs are deleted too", all.text())
		assert.Regexp(t, `1 job deleted \S+ \w+ ago\. Chosen`, all.confirm())
		f.awaitIn("leaves", sqlq.JobCompleted, 0)
		assert.Equal(t, http.StatusNotFound, f.ui.open(f.at("flows", "job", id)).code)
	})
}

func TestWorkflow_ListsFailedChildrenFirst(t *testing.T) {
	eachFlows(t, func(t *testing.T, f *flows) {
		_, open := f.start(isResumable, "parallel map:bad"+strings.Repeat(" map:ok", 7))
		_, final := f.start(isResumable, slices.Concat([]string{"ignore bad"}, slices.Repeat([]string{"map ok"}, 6), []string{"fail"})...)
		for omitted, page := range map[string]view{"3 other calls": open, "2 other calls": final} {
			assert.Regexp(t, `omitted\. Children of line 0\S* 1 of 1 ended, 1 failed\. Show the batch [A-Za-z ]+ \d+ leaf "bad" broken`, page.text())
			assert.Contains(t, page.text(), omitted)
		}
		_, many := f.start(isResumable, "parallel"+strings.Repeat(" map:bad", 7)+" map"+strings.Repeat(":ok", 20))
		assert.Equal(t, 7, strings.Count(many.text(), `leaf "bad"`))
	})
}

func TestWorkflow_ConfirmationsSayWhatHappens(t *testing.T) {
	eachFlows(t, func(t *testing.T, f *flows) {
		id, page := f.start(isResumable, "ignore worse", "parallel map:bad:bad:ok once:worse")
		for _, text := range []string{
			"2 child jobs will run again.", "1 child job will not run again, so the job gets that error again.",
			"1 child job will not run again, because the job has already continued", "5 descendant jobs are deleted too.",
		} {
			assert.Contains(t, page.text(), text)
		}

		f.awaitIn("leaves", sqlq.JobDead, 3)
		child := f.ui.open(f.at("leaves", "state", "dead", "text", "bad")).ids()[0]
		plain := f.ui.open(f.at("leaves", "job", child)).text()
		assert.Contains(t, plain, "Redrive this message")
		assert.NotContains(t, plain, isResumable)
		warning := "1 job is a child of the unfinished job " + id + ". A parent gets an error for a deleted child"
		assert.Contains(t, plain, warning)
		assert.Contains(t, f.ask("", sqlq.JobDead, "delete", child).text(), warning)
		deletion := f.ask("leaves", sqlq.JobDead, "delete", child)
		assert.Contains(t, deletion.text(), warning)
		assert.Contains(t, deletion.confirm(), "1 dead letter deleted")
		page = f.await(id, "1 deleted or unknown")
		assert.Regexp(t, `1 child job will run again\. 2 child jobs will not run again, so`, page.text())

		f.fixed.Store(true)
		assert.Equal(t, http.StatusOK, f.ui.post(f.at("flows", "job", id), "do", "resume job").code)
		f.awaitIn("leaves", sqlq.JobDead, 1)
		f.await(id, isResumable)
		assert.EqualValues(t, 2, f.leaves.Load(), "one child has run again")
	})
}

func TestWorkflow_RunNowSaysThatWaitsContinue(t *testing.T) {
	eachFlows(t, func(t *testing.T, f *flows) {
		f.start("Waits for the end of sleep", "sleep")
		f.start(awaitsChildren, "map slow")
		f.awaitIn("leaves", sqlq.JobScheduled, 1)
		assert.Contains(t, f.ask("", sqlq.JobScheduled, "run").text(), "2 jobs wait for a sleep, a signal or child jobs. Running a job now does not end such a wait")
		assert.NotContains(t, f.ask("leaves", sqlq.JobScheduled, "run").text(), "such a wait")
	})
}

func TestWorkflow_ShowsOnlyTrueTimes(t *testing.T) {
	eachFlows(t, func(t *testing.T, f *flows) {
		id, _ := f.start(awaitsChildren, "child map slow")
		f.awaitIn("flows", sqlq.JobScheduled, 2)
		const recheck = `in (\d+ min|1 h)`
		page := f.await(id, awaitsChildren)
		assert.NotContains(t, page.text(), "Due in")
		assert.Regexp(t, `flows scheduled \d+( of \d+)? –`, page.text(), "the row of the child")
		for _, list := range []view{
			f.ui.open(f.at("flows", "state", "scheduled")), f.ui.open(f.at("", "state", "waiting", "type", "script")),
			f.ui.open("?view=search&type=script"), f.ask("flows", sqlq.JobScheduled, "cancel"), page.follow("Show the batch"),
		} {
			assert.Contains(t, list.text(), "map slow", list.address)
			assert.NotRegexp(t, recheck, list.text(), list.address)
		}
		f.awaitIn("leaves", sqlq.JobScheduled, 1)
		assert.Regexp(t, recheck, f.ui.open(f.at("leaves", "state", "scheduled")).text(), "a snooze has its time")

		id, page = f.start(awaitsChildren, "parallel sleep map:slow:slow")
		assert.Contains(t, page.text(), "Due in 3 d")
		f.awaitIn("leaves", sqlq.JobScheduled, 3)
		require.NoError(t, f.queue.Cancel(t.Context(), id))
		text := f.await(id, "2 of 2 ended, 2 cancelled.").text()
		assert.Contains(t, text, "the job ended during this sleep")
		assert.NotRegexp(t, "Due in|sleeps until|failed", text)
	})
}

func TestWorkflow_CountsARedrivenChildByItsNewState(t *testing.T) {
	eachFlows(t, func(t *testing.T, f *flows) {
		id, page := f.start(isResumable, "map bad ok")
		assert.Contains(t, page.text(), "2 of 2 ended, 1 failed.")
		f.fixed.Store(true)
		assert.Contains(t, f.ask("leaves", sqlq.JobDead, "send back").confirm(), "1 dead letter redriven")
		assert.NotContains(t, f.await(id, "2 of 2 ended. ").text(), "will run again")
	})
}

func TestWorkflow_RunAgainRunsEachJobOnce(t *testing.T) {
	eachFlows(t, func(t *testing.T, f *flows) {
		id, _ := f.start("Run again", "child map ok")
		grandchild := f.awaitIn("leaves", sqlq.JobCompleted, 1)[0]
		assert.Contains(t, f.ask("leaves", sqlq.JobCompleted, "again").text(), "1 job is a child job. A copy has no parent")
		assert.Regexp(t, "Run 1 completed job in 1 queue again.* 1 selected job is left out", f.ask("", sqlq.JobCompleted, "again", id, grandchild).text())

		all := f.ask("", sqlq.JobCompleted, "again")
		assert.Contains(t, all.text(), "2 selected jobs are left out")
		assert.NotRegexp(t, "cancelled,|already run again", all.text())
		assert.Contains(t, all.confirm(), "1 job enqueued again")
		f.awaitIn("flows", sqlq.JobCompleted, 4)
		f.awaitIn("leaves", sqlq.JobCompleted, 2)
		assert.EqualValues(t, 2, f.leaves.Load())

		cancelled, _ := f.start("Waits for the end of sleep", "sleep")
		require.NoError(t, f.queue.Cancel(t.Context(), cancelled))
		for _, queue := range []string{"flows", ""} {
			assert.Regexp(t, "1 job was cancelled, and will run nevertheless. 1 job was already run again", f.ask(queue, sqlq.JobCompleted, "again").text())
		}
	})
}
