package settleui_test

import (
	"context"
	"errors"
	"html"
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

// This file tests By cause, Run now and Run again through the HTTP handler, on each database.

// handleAll runs a worker until no job is due. A job's key is its error, and its type says whether it is retried.
// A job without a key completes.
func (d *actionDB) handleAll() {
	d.t.Helper()
	stop := sqltest.Serve(d.t, func(rt *settle.Runtime) {
		rt.Handle(d.orders, func(_ context.Context, job *settle.Delivery) settle.Outcome {
			switch {
			case job.Key == "":
				return settle.Ack()
			case job.Type == "retry":
				return settle.RetryAfter(1000*time.Hour, errors.New(job.Key))
			}
			return settle.DeadLetter(errors.New(job.Key))
		}, settle.Options{Workers: 2, MaxAttempts: 3, DeadLetter: "orders.dead"})
	})
	require.Eventually(d.t, func() bool { return len(d.in(sqlq.JobReady))+len(d.in(sqlq.JobRunning)) == 0 }, timeout, 20*tick)
	require.NoError(d.t, stop())
}

func TestCauses_SelectExactlyTheirJobsOnEachDatabase(t *testing.T) {
	services.Extended(t)
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		// MySQL's default collations ignore accents, and its LIKE treats a backslash as an escape.
		const cause, similar = `café 😀 said 100%_no\`, `cafe 😀 said 100%_no\`
		retrying := d.enqueue(3, settle.Message{Type: "retry", Key: cause})
		otherRetrying := d.enqueue(2, settle.Message{Type: "retry", Key: similar})
		dead := d.enqueue(5, settle.Message{Key: cause})
		otherDead := d.enqueue(4, settle.Message{Key: similar})
		d.handleAll()
		v := d.replica(d.control)

		causes := v.open(d.list(sqlq.JobRetrying)).follow("By cause")
		assert.Regexp(t, `3 (5 )?café 😀 .* 2 (4 )?cafe 😀`, causes.text())
		list := rowOf(causes, "café", "3")
		assert.ElementsMatch(t, retrying, list.ids())
		asked := v.post(list.address, "ask", "run", "all", "on")
		assert.Contains(t, asked.confirm(), "3 jobs set to run now")
		assert.Contains(t, asked.on(d.replica(d.control)).submit().text(), "Already done")
		assert.ElementsMatch(t, retrying, d.in(sqlq.JobReady))
		assert.ElementsMatch(t, otherRetrying, d.in(sqlq.JobRetrying))
		assert.ElementsMatch(t, retrying, rowOf(v.open(causes.address), "café", "3").ids(), "failed jobs that are due keep their cause")

		letters := v.open(d.list(sqlq.JobDead)).follow("By cause")
		assert.Contains(t, letters.text(), "5 café 😀")
		assert.Contains(t, letters.text(), "4 cafe 😀")
		var ofCause string
		if d.source == d.orders.Name() {
			_, section, _ := strings.Cut(letters.html, "</span> café")
			ofCause = html.UnescapeString(postForm.FindStringSubmatch(section)[1])
		} else {
			ofCause = letters.follow("5").address
		}
		assert.Contains(t, v.post(ofCause, "ask", "send back", "all", "on").confirm(), "5 dead letters redriven")
		assert.ElementsMatch(t, append(retrying, dead...), d.in(sqlq.JobReady))
		assert.ElementsMatch(t, otherDead, d.in(sqlq.JobDead))
	})
}

func TestRunNow_MakesOnlyTheChosenJobsDueOnEachDatabase(t *testing.T) {
	services.Extended(t)
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		acme := d.enqueue(3, settle.Message{Key: "acme", Delay: time.Hour})
		other := d.enqueue(2, settle.Message{Key: "ACME", Delay: time.Hour})
		v := d.replica(d.control)
		asked := v.post(d.list(sqlq.JobScheduled, "key", "acme"), "ask", "run", "all", "on")
		later := d.enqueue(1, settle.Message{Key: "acme", Delay: time.Hour})
		assert.Contains(t, asked.confirm(), "3 jobs set to run now")
		assert.ElementsMatch(t, acme, d.in(sqlq.JobReady))

		assert.Contains(t, d.askOnJobPage(v, other[0], "run").confirm(), "1 job set to run now")
		assert.ElementsMatch(t, append(later, other[1]), d.in(sqlq.JobScheduled))
	})
}

func TestRunAgain_CopiesTheWholeMessageOnEachDatabase(t *testing.T) {
	services.Extended(t)
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		m := settle.Message{Type: "invoice", Body: []byte("{\"note\":\"é😀\"}\x00\xff"), Headers: settle.Headers{"tenant": "äcme"}, Priority: 3}
		d.enqueue(2, m)
		d.enqueue(1, settle.Message{Type: "Invoice"})
		d.handleAll()
		asked := d.replica(d.control).post(d.list(sqlq.JobCompleted, "type", "invoice"), "ask", "again", "all", "on")
		assert.Contains(t, asked.confirm(), "2 jobs enqueued again")
		copies := d.in(sqlq.JobReady)
		require.Len(t, copies, 2)
		job, err := d.orders.Job(t.Context(), copies[0], "")
		require.NoError(t, err)
		assert.Equal(t, []any{m.Type, m.Body, "äcme", m.Priority}, []any{job.Message.Type, job.Message.Body, job.Message.Headers.Get("tenant"), job.Message.Priority})
		d.handleAll()
		assert.Len(t, d.in(sqlq.JobCompleted), 5)
	})
}
