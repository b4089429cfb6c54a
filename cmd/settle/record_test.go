package main

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

func TestJobs_ShowTheStepsInRows(t *testing.T) {
	q := newQueueFile(t, sqlq.Jobs("jobs", "orders"), "orders.dead")
	mustCall(t, "migrate", "-tables", "steps")
	id, err := job.Define[string]("export").Enqueue(t.Context(), q, "long")
	require.NoError(t, err)
	for _, text := range []string{
		`UPDATE jobs SET steps = '{"format":2,"steps":{"kind":"step","id":"R","rows":1003,"entries":[{"name":"last","kind":"step","n":1003}]}}'`,
		`INSERT INTO jobs_steps SELECT id, 'R', 'mark', 0, '{"name":"mark","kind":"retired"}' FROM jobs`,
		`WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 1002)
			INSERT INTO jobs_steps SELECT id, 'R', n, n, json_object('name', 'turn' || n, 'kind', 'step', 'n', n) FROM jobs, s`,
	} {
		_, err := q.Database().DB.Exec(t.Context(), text)
		require.NoError(t, err)
	}
	assert.Regexp(t, `(?s)steps\n  \(2 earlier steps omitted\)\n  turn3 .*\n  turn1002 [^\n]*\n  last `, mustCall(t, "jobs", "show", "orders", id))
	var got jobRecord
	require.NoError(t, json.Unmarshal([]byte(mustCall(t, "-json", "jobs", "show", "orders", id)), &got))
	assert.Equal(t, []int{1001, 2}, []int{len(got.Steps), got.Omitted})
}

func TestJobs_ShowTheRecord(t *testing.T) {
	q := newQueueFile(t, sqlq.Jobs("jobs", "orders"), "orders.dead")
	const hostile = "é\x1b[2J"
	export := job.Define[string]("export")
	router := job.NewRouter()
	export.Work(router, func(ctx context.Context, plan string, d *settle.Delivery) error {
		_, err := job.Step(ctx, "query"+hostile, func(context.Context) (int, error) { return 42, nil })
		if plan == "fail" || d.Attempt == 1 {
			panic("boom" + hostile)
		}
		return errors.Join(err, job.SetProgress(ctx, 3, 10, hostile), job.SetResult(ctx, map[string]string{"url": hostile}))
	})
	ids, err := export.EnqueueMany(t.Context(), q, []string{"succeed", "fail", "cancel"})
	require.NoError(t, err)
	mustCall(t, "jobs", "cancel", "-yes", "orders", ids[2])
	ctx, stop := context.WithTimeout(t.Context(), services.Patience(time.Minute))
	defer stop()
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	done := make(chan error, 1)
	rt.Handle(q, router.Handler(), settle.Options{MaxAttempts: 2, DeadLetter: "orders.dead", Backoff: settle.Backoff{Base: time.Millisecond, Max: time.Millisecond}})
	go func() { done <- rt.Run(ctx) }()
	for _, id := range ids {
		_, err := job.Wait[struct{}](ctx, q, id)
		require.NotErrorIs(t, err, job.ErrNotFinished)
	}
	stop()
	require.NoError(t, <-done)

	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"jobs", "show", "orders", ids[0]}, `(?s)state +succeeded.*progress +3 of 10.*retried after.*boom.*record_test.go.*succeeded after.*queryé.*finished  42.*"url": "é`},
		{[]string{"dead", "show", "orders.dead", ids[1]}, `(?s)history.*retried after.*dead after.*queryé`},
		{[]string{"jobs", "list", "orders"}, `succeeded .*3 of 10`},
		{[]string{"jobs", "list", "orders"}, ids[2] + ` +cancelled`},
		{[]string{"queues"}, `2 \(1 cancelled\)`},
	} {
		out := mustCall(t, c.args...)
		assert.Regexp(t, c.want, out)
		assert.NotContains(t, out, "\x1b")
	}
	assert.Equal(t, ids[2:], jobIDs(t, "jobs", "list", "-state", "cancelled", "orders"))

	listed := mustCall(t, "jobs", "list", "-json", "-state", "succeeded", "orders")
	assert.Equal(t, mustCall(t, "jobs", "show", "-json", "orders", ids[0]), listed)
	got := decodeAll[letter](t, listed)[0]
	assert.Equal(t, []any{sqlq.JobCompleted, sqlq.FinalSucceeded, jobProgress{3, 10, hostile}}, []any{got.State, got.Final, got.Progress})
	assert.JSONEq(t, `{"url": "é\u001b[2J"}`, string(got.Result))
	require.Equal(t, []int{2, 1}, []int{len(got.History), len(got.Steps)})
	assert.Contains(t, got.History[0].Stack, "record_test.go")
	assert.Equal(t, exitOK, call(t, listed, "publish", "-messages", "orders").code, "listed jobs can be published again")

	// An attempt without an end time means that its worker crashed.
	crashed := &sqlq.Job{Status: sqlq.JobReady, Info: sqlq.Info{History: []sqlq.Attempt{{Number: 1}}}}
	assert.Contains(t, recordText(crashed, jobtree.Steps{}), "no end: the worker crashed")
	assert.Nil(t, recordOf(crashed, jobtree.Steps{}).History[0].Seconds)
}

func TestJobsShow_SeparatesTheDelayFromTheRunTime(t *testing.T) {
	t.Parallel()
	start := time.Date(2026, 12, 17, 3, 0, 0, 0, time.UTC)
	attempt := func(outcome string, at time.Duration) sqlq.Attempt {
		return sqlq.Attempt{Outcome: outcome, Start: start.Add(at), Duration: time.Second}
	}
	j := &sqlq.Job{Status: sqlq.JobRetrying}
	j.Due = start.Add(time.Hour + time.Second)
	j.History = []sqlq.Attempt{attempt("retried", 0), attempt("snoozed", 31*time.Second), attempt("retried", 40*time.Second), attempt("retried", 50*time.Minute)}
	j.History[3].AfterGap = true
	assert.Regexp(t, `(?s)ran for 1s, retried after 30s\n.*ran for 1s, snoozed for 8s\n.*ran for 1s, retried\n.*ran for 1s, retried after 10m0s\n`, recordText(j, jobtree.Steps{}))
}

func TestLists_ShowTheReasonOfALongError(t *testing.T) {
	const reason = "EmailArguments.order of type int"
	const cause = `job "email.send": cannot decode the body into main.EmailArguments: json: cannot unmarshal string into Go struct field ` + reason
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead", cause)
	for _, command := range []string{"dead list orders.dead", "dead list -each orders.dead", "jobs causes -state dead", "jobs list orders", "tail orders.dead"} {
		assert.Contains(t, mustCall(t, strings.Fields(command)...), reason, command)
	}
}
