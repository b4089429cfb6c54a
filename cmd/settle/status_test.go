package main

import (
	"context"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

type printedStatus struct {
	Attention []control.Attention
	Unchecked []string
	Queues    []struct {
		Queue              string
		Processes, Workers int
		Backlog, Dead      *int
		Age                float64 `json:"age_seconds"`
		Completed          int
	}
}

func TestStatus_ShowsABacklogAfterTheWorkersStop(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	test := func(t *testing.T, flags []string, queue string, q source) {
		path := filepath.Join(t.TempDir(), "control.db")
		db, err := sqlite.Open(path, sqlite.Options{})
		require.NoError(t, err)
		defer db.Close()
		ctl := control.New(db, control.Options{Version: "v7"})
		require.NoError(t, ctl.CreateTable(t.Context()))
		run := func(args ...string) callResult {
			return call(t, "", slices.Concat(flags, []string{"-control-url", "sqlite:" + path}, args)...)
		}
		assert.Contains(t, run("workers").errs, "no process has reported")

		rt := &settle.Runtime{Control: ctl, Logger: slog.New(slog.DiscardHandler)}
		sub := rt.Handle(consumedSource(q), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Workers: 3, MaxAttempts: 2, DeadLetter: queue + deadSuffix})
		done := make(chan error, 1)
		go func() { done <- rt.Run(t.Context()) }()
		require.Eventually(t, func() bool { return len(done) > 0 || run("-json", "workers").out != "" }, deadline, 10*time.Millisecond)
		require.Empty(t, done)
		w := decodeAll[control.Worker](t, run("-json", "workers").out)[0]
		assert.Equal(t, []any{"v7", control.WorkerLive, control.NameOf(q), 3}, []any{w.Version, w.State, w.Queues[0].Name, w.Queues[0].Workers})
		assert.Regexp(t, `v7 +live .* 0/3`, run("workers").out)
		healthy := run("status", "-check")
		assert.Zero(t, healthy.code, healthy)
		assert.Contains(t, healthy.out, "nothing needs attention")
		assert.Equal(t, new(0), decodeAll[printedStatus](t, run("-json", "status").out)[0].Queues[0].Backlog, "recorded by the worker")

		require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("1")}))
		require.Eventually(t, func() bool { return sub.Status().Counts.Ack == 1 }, deadline, time.Millisecond)
		require.NoError(t, rt.Shutdown(t.Context()))
		require.NoError(t, <-done)
		_, err = db.SQL().Exec("UPDATE settle_control SET state = replace(state, '\"at\":\"2', '\"at\":\"1') WHERE parent = 'history'") // the samples are old
		require.NoError(t, err)
		require.Eventually(t, func() bool { return run("status", "-check").code == exitOK }, deadline, 10*time.Millisecond, "an empty queue needs no worker")
		require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("2")}, settle.Message{Body: []byte("3")}))
		require.Eventually(t, func() bool { return run("status", "-check").code == exitAttention }, deadline, 10*time.Millisecond)
		status := run("-json", "status")
		assert.Zero(t, status.code, status.errs)
		printed := decodeAll[printedStatus](t, status.out)[0]
		assert.Equal(t, symptom.NoWorkers, printed.Attention[0].Kind)
		assert.Equal(t, 1, printed.Queues[0].Completed)
		assert.NotZero(t, *printed.Queues[0].Backlog)
		assert.Contains(t, run("workers").out, "stopped")
	}
	eachDatabase(t, test)
	t.Run("rabbit", func(t *testing.T) { onRabbit(t, services.URL(t, services.Rabbit), test) })
	t.Run("pulsar", func(t *testing.T) { onPulsar(t, services.URL(t, services.Pulsar), services.PulsarToken(t), test) })
}

func TestStatus_ReportsOverdueSchedules(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	assert.Contains(t, call(t, "", "status").errs, "settle init -tables control")
	require.NoError(t, control.New(q, control.Options{}).CreateTable(t.Context()))
	require.NoError(t, (&schedule.Scheduler{DB: q}).CreateTable(t.Context()))
	for entry, last := range map[string]time.Time{
		"invoices: 30 6 * * *": time.Now().AddDate(0, 0, -3),
		"retimed: 30 6 * * *":  time.Now().AddDate(0, 0, -3),
		"retimed: 30 7 * * *":  time.Now(),
	} {
		_, err := q.Database().DB.Exec(t.Context(), "INSERT INTO schedules VALUES (?, ?)", entry, last.UTC().Format(time.RFC3339))
		require.NoError(t, err)
	}
	a := call(t, "", "status", "-check")
	assert.Equal(t, exitAttention, a.code)
	assert.Contains(t, a.out, "overdue: invoices: ")
	assert.NotContains(t, a.out, "retimed")
	assert.Equal(t, exitUsage, call(t, "", "status", "orders").code)
}

func TestUI_RecordsTheBacklogWithoutWorkers(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	ctl := control.New(q, control.Options{})
	require.NoError(t, ctl.CreateTable(t.Context()))
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("1")}))
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan int, 1)
	go func() {
		done <- (&shell{out: io.Discard, errs: io.Discard}).run(ctx, []string{"settle", "ui", "-listen", "127.0.0.1:0"})
	}()
	assert.Eventually(t, func() bool {
		f, err := ctl.Fleet(ctx, control.FleetOptions{})
		return err == nil && len(f.Attention) == 1 && f.Attention[0].Queue == "jobs/orders"
	}, deadline, 10*time.Millisecond)
	stop()
	assert.Zero(t, <-done)
}

func TestStatus_ReportsOutboxesAndBatchesWithoutWorkers(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.exec("DROP TABLE settle_control")
	require.NoError(t, s.box.Publisher().Publish(t.Context(), settle.Message{To: "events"}))
	s.enqueue(s.orders, 2, settle.Message{})
	for flags, want := range map[string]int{
		"":                                   exitOK,
		"-max-backlog 2":                     exitOK,
		"-max-backlog 1":                     exitAttention,
		"-max-backlog 1 -ignore jobs/orders": exitOK,
		"-max-backlog 1 -ignore threshold":   exitOK,
		"-max-age 0s":                        exitUsage,
	} {
		assert.Equal(t, want, s.operate("status -check "+flags).code, flags)
	}

	const hour = int64(time.Hour / time.Microsecond)
	id := s.newBatch(0)
	s.exec("UPDATE outbox_relay SET due_at = due_at - %d", hour)
	s.exec("UPDATE jobs SET retry_after = retry_after - %d, created_at = created_at - %[1]d", hour)
	s.exec("UPDATE jobs_batches SET created_at = created_at - %d", hour)
	a := s.operate("status -check")
	assert.Equal(t, exitAttention, a.code)
	assert.Regexp(t, `due for 1h.*\n  next step: settle -url URL outbox outbox\n`, a.out)
	assert.Contains(t, a.out, "next step: settle -url URL batches show "+id)
	assert.Contains(t, a.out, "stalled: jobs/orders")
	assert.Zero(t, s.operate("status -check -max-age 2h -ignore "+id).code)
	s.addOutboxDeadLetters(1, "event")
	assert.Contains(t, s.operate("status").out, "dead list outbox:outbox")
}

func TestStatus_PrintsEvidenceAndFailureRate(t *testing.T) {
	t.Parallel()
	r := &statusReport{ctl: new(control.Control), sources: map[string]control.Source{"jobs/orders": {Place: settle.Place{Broker: kindSQLite}}}}
	r.fleet.Now = time.Now()
	r.fleet.Attention = []control.Attention{{Kind: symptom.FailingJobs, Queue: "jobs/orders", Name: "charge", Err: "timeout", MessageID: "12"}}
	r.fleet.Queues = []control.QueueHealth{
		{Name: "jobs/orders", Processes: 1, Backlog: new(5), Sampled: r.fleet.Now.Add(-8 * time.Second), Recent: control.Counts{Completed: 1, Retried: 3}},
		{Name: "jobs/emails", Processes: 1, Backlog: new(4711), Sampled: r.fleet.Now.Add(-time.Minute)},
	}
	r.hideOldFigures()
	var out strings.Builder
	s := &shell{out: &out, errs: io.Discard}
	require.NoError(t, s.printStatus(r))
	assert.Regexp(t, `last error: timeout\n  message: 12\n  next step: .* jobs causes -type charge jobs/orders\n`, out.String())
	assert.Regexp(t, `5 \(8s ago\).* 75%`, out.String())
	assert.NotContains(t, out.String(), "4711")
}
