package main

import (
	"context"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

type printedStatus struct {
	Attention []control.Attention
	Queues    []struct {
		Queue              string
		Processes, Workers int
		Backlog            *int
		Completed          int
	}
}

func TestStatus_ShowsABacklogAfterTheWorkersStop(t *testing.T) {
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

		var consumed settle.Source = q
		if both, ok := q.(struct {
			settle.Source
			settle.Publisher
		}); ok {
			consumed = both.Source
		}
		rt := &settle.Runtime{Control: ctl, Logger: slog.New(slog.DiscardHandler)}
		sub := rt.Handle(consumed, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Workers: 3, MaxAttempts: 2, DeadLetter: queue + deadSuffix})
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
		assert.Equal(t, control.AttentionNoWorkers, printed.Attention[0].Kind)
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
	assert.Contains(t, call(t, "", "status").errs, "settle init -control")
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
