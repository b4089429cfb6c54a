package settleui_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// createQueue creates another table in the database.
func (d *database) createQueue(table sqlq.Table) *sqlite.Queue {
	q := d.Queue(table)
	require.NoError(d.t, q.CreateTable(d.t.Context()))
	return q
}

// deadLetterOne dead-letters a new job of each queue into a group, in a process that then stops.
func (d *database) deadLetterOne(control settle.Control, group string, queues ...sqlq.Browser) {
	rt := &settle.Runtime{Logger: d.log.logger(), Control: control}
	for _, q := range queues {
		require.NoError(d.t, q.Publish(d.t.Context(), settle.Message{}))
		rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome {
			return settle.DeadLetter(errors.New("rejected"))
		}, settle.Options{MaxAttempts: 3, DeadLetter: group})
	}
	ctx, cancel := context.WithTimeout(d.t.Context(), 5*time.Second)
	defer cancel()
	require.NoError(d.t, rt.Run(ctx))
}

// withTenants returns options that name the queues of publishToTenants, so that All jobs may change them.
func (d *database) withTenants(n int) settleui.Options {
	o := settleui.Options{Tables: []sqlq.Browser{d.emails}}
	for i := range n {
		o.Tables = append(o.Tables, d.emails.WithQueue(fmt.Sprintf("tenant-%03d", i)))
	}
	return o
}

func inTasks(more ...string) string {
	return "?" + form(append(more, "source", "table tasks")...).Encode()
}

func TestAllJobs_DoesNotGuessTheQueueOfADeadLetter(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		q := d.createQueue(sqlq.Jobs("tasks", "emails"))
		d.deadLetterOne(nil, "failed", q)
		time.Sleep(2 * time.Hour)
		d.deadLetterOne(nil, "failed", q)
		sqltest.Exec(t, d.Database(), "UPDATE tasks SET headers = NULL") // as an earlier release leaves them
		v := d.standalone(settleui.Options{Tables: []sqlq.Browser{q}})
		dead := inTasks("state", "dead")

		assert.Contains(t, v.open(dead).text(), "Ready 0 Scheduled 0 Retrying 0 Running 0 Completed 0 Dead 2")
		earlier := time.Now().Add(-time.Hour).UTC().Format("2006-01-02T15:04")
		assert.Contains(t, v.open(inTasks("state", "ready", "until", earlier)).text(), "Ready 0 ")
		assert.Regexp(t, `tasks/failed sqlite 0 ready .* 2 dead`, v.open("").text())
		letter := v.open(dead).follow("2")
		assert.Contains(t, letter.text(), "Redrives to unknown")
		assert.Contains(t, letter.confirm(), "original queue unknown")
		assert.Contains(t, v.post(dead, "ask", "send back", "all", "on").confirm(), "original queue unknown")
		assert.Contains(t, v.post(dead, "ask", "delete", "all", "on").confirm(), "2 dead letters deleted")
	})
}

func TestAllJobs_KnowsTheDeadLetterGroupsOfOtherProcesses(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) { // the table has no final state
		ctl := newControl(d)
		d.deadLetterOne(ctl, "emails.dead", d.emails)
		d.deadLetterOne(ctl, "bounced", d.emails)
		d.deadLetterOne(ctl, "shared", d.emails.WithQueue("a"), d.emails.WithQueue("b"))
		v := d.standalone(settleui.Options{Control: ctl})
		dead := inTable("state", "dead")

		assert.Contains(t, v.open(dead).text(), "Ready 0 Scheduled 0 Retrying 0 Running 0 Completed 0 Dead 4")
		assert.Contains(t, v.open(dead).follow("2").text(), "Redrives to emails")
		asked := v.post(dead, "ask", "send back", "all", "on")
		assert.Contains(t, asked.text(), "Queues: emails: 1 shared: 2 The group emails.dead is skipped, because it is not recorded")
		assert.Equal(t, []string{"1"}, v.open(inTable("state", "dead", "queues", "emails.dead")).ids(), "the former group is still listed")
		assert.Contains(t, asked.confirm(), "3 dead letters redriven")
		assert.Equal(t, "emails.dead emails a b", sqltest.One[string](t, d.Database(), "SELECT group_concat(queue, ' ') FROM (SELECT queue FROM jobs ORDER BY id)"))
	})
}

func TestAllJobs_IgnoresTheFinalStateOfARedrivenJob(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		q := d.createQueue(sqlq.Jobs("tasks", "emails"))
		d.deadLetterOne(nil, "failed", q)
		withoutRecord := d.Queue(sqlq.Standard("tasks", "emails"))
		_, err := deadletter.Redrive(t.Context(), withoutRecord.DeadLetters("failed"), deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		v := d.standalone(settleui.Options{Tables: []sqlq.Browser{q}})
		assert.Contains(t, v.open(inTasks("state", "ready")).text(), "Ready 1 Scheduled 0 Retrying 0 Running 0 Completed 0 Dead 0")
	})
}

func TestAllJobs_SkipsTheGroupsThatAnEventMovesRowsTo(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		table := d.emails.Table()
		table.Events = map[string][]string{"archived": {"UPDATE jobs SET queue = 'archive', locked_until = NULL WHERE id = :id"}}
		d.publish(2, settle.Message{To: "archive"})
		d.publish(1, settle.Message{})
		require.NoError(t, d.emails.WithQueue("archive").Cancel(t.Context(), "1"))
		v := d.standalone(settleui.Options{Tables: []sqlq.Browser{d.Queue(table)}})

		page := v.open(inTable("state", "ready"))
		assert.Contains(t, page.text(), "Ready 2 Scheduled 0 Retrying 0 Running 0 Completed 1 ")
		assert.Contains(t, page.text(), "their rows may have finished: archive")
		assert.Equal(t, []string{"2"}, v.post(inTable("state", "ready"), "ask", "cancel", "all", "on").follow("archive").ids())
		assert.Contains(t, v.post(inTable("state", "completed"), "ask", "again", "all", "on").text(), "Nothing matches")
		assert.Contains(t, v.post(inTable("state", "ready"), "do", "cancel", "pick", "2").text(), "0 jobs cancelled")
	})
}

func TestAllJobs_ChangesOnlyTheConfirmedQueues(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{To: "other", Delay: time.Minute})
		d.publish(1002, settle.Message{})
		v := d.standalone(settleui.Options{})
		asked := v.post(inTable("state", "ready"), "ask", "cancel", "all", "on")
		assert.Contains(t, asked.text(), "Queues: emails: 1,002")

		require.NoError(t, d.emails.Cancel(t.Context(), "2"))
		time.Sleep(time.Minute)
		text := asked.confirm()
		assert.Contains(t, text, "1,001 jobs cancelled")
		assert.Contains(t, text, "Ready 1 ")
	})
}

func TestAllJobs_SkipsTheGroupsThatAnotherProcessMovesRowsTo(t *testing.T) {
	move := []string{"UPDATE jobs SET queue = 'moved', locked_until = NULL WHERE id = :id AND attempt = :attempt AND locked_until = :token"}
	for name, statements := range map[string]sqlq.Statements{"ack": {Ack: move}, "drop": {Drop: move}, "dead letter": {DeadLetter: move}} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, d *database) {
				ctl := newControl(d)
				table := sqlq.Standard("jobs", "emails")
				table.Statements = statements
				d.deadLetterOne(ctl, "emails.dead", d.Queue(table))
				d.publish(2, settle.Message{To: "moved"})
				d.publish(1, settle.Message{})
				v := d.standalone(settleui.Options{Control: ctl})

				assert.Contains(t, v.post(inTable("state", "ready"), "ask", "cancel", "all", "on").confirm(), "1 job cancelled")
			})
		})
	}
}

func TestAllJobs_ForgetsAFormerDeadLetterGroup(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		d.deadLetterOne(ctl, "review", d.emails)
		d.deadLetterOne(ctl, "emails.dead", d.emails)
		d.publish(2, settle.Message{To: "review"})
		v := d.standalone(settleui.Options{Control: ctl})

		assert.Regexp(t, "Ready 3 .* Dead 1 ", v.open(inTable("state", "ready")).text(), "without a final state, the old dead letter waits too")
		sources, err := ctl.Sources(t.Context())
		require.NoError(t, err)
		assert.Empty(t, sources, "the command of an earlier release would use a stale record")
	})
}
