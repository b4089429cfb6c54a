package main

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// registerSources records the sources in the control table by starting and stopping a runtime that
// consumes them.
func registerSources(t *testing.T, ctl *control.Control, sources ...settle.Source) {
	t.Helper()
	rt := &settle.Runtime{Control: ctl, Logger: slog.New(slog.DiscardHandler)}
	for _, source := range sources {
		rt.Handle(source, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
	}
	done := make(chan error, 1)
	go func() { done <- rt.Run(t.Context()) }()
	require.Eventually(t, func() bool { return rt.Ready() == nil }, deadline, time.Millisecond)
	require.NoError(t, rt.Shutdown(t.Context()))
	require.NoError(t, <-done)
}

func TestControl_PausesAndLimitsByTheUsualNames(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	assert.Contains(t, call(t, "", "pause", "orders").errs, "settle init -tables control")
	_, err := q.Database().DB.Exec(t.Context(), mustCall(t, "init", "-tables", "control"))
	require.NoError(t, err)
	ctl := control.New(q, control.Options{})
	registerSources(t, ctl, q, new(settlemem.Broker).Queue("payments"))
	state := func(name string) control.Queue {
		t.Helper()
		s, err := ctl.Queue(t.Context(), name)
		require.NoError(t, err)
		return s
	}

	mustCall(t, "pause", "-dry-run", "orders")
	assert.False(t, state("jobs/orders").Paused)
	assert.Equal(t, "jobs/orders: paused until resumed\n", mustCall(t, "pause", "orders"))
	assert.True(t, state("jobs/orders").Paused)
	assert.Equal(t, "jobs/orders: resumed\n", mustCall(t, "resume", "jobs/orders"))
	assert.False(t, state("jobs/orders").Paused)

	broker := []string{"-url", "amqp://localhost/", "-control-url", "sqlite:app.db"} // the broker is not contacted
	mustCall(t, append(broker, "pause", "-for", "2h", "payments")...)
	assert.True(t, state("payments").PausedUntil.After(time.Now().Add(time.Hour)))

	typo := call(t, "", "pause", "ordres")
	assert.Equal(t, exitUsage, typo.code)
	assert.Contains(t, typo.errs, "probably a typo (closest: jobs/orders")
	assert.Contains(t, call(t, "", "pause", "-allow-unknown", "jobs/new").errs, "warning: no consumer")
	assert.True(t, state("jobs/new").Paused)

	mustCall(t, "limits", "set", "-by", "header:tenant", "-concurrency", "2", "-rate", "0.5", "orders")
	mustCall(t, "limits", "set", "-by", "header:tenant", "-key", "acme", "-concurrency", "9", "-rate", "none", "orders")
	mustCall(t, "limits", "remove", "-by", "header:tenant", "orders")
	for args, code := range map[string]int{
		"limits remove orders":                            exitNotFound,
		"limits set orders":                               exitUsage,
		"limits set orders -concurrency 0":                exitUsage,
		"limits set orders -by tenant -rate 1":            exitUsage,
		"limits set orders -by key -key= -rate 1":         exitUsage,
		"pause orders -until 2020-01-01T00:00:00Z":        exitUsage,
		"pause orders -for -5m":                           exitUsage,
		"-url amqp://localhost/ pause payments":           exitUsage,
		"-control-url postgres:x:secret@h pause payments": exitUsage,
	} {
		a := call(t, "", strings.Fields(args)...)
		assert.Equal(t, code, a.code, "%s: %s", args, a.errs)
		assert.NotContains(t, a.errs, "secret")
	}
	assert.Equal(t, []control.Limit{{By: control.ByHeader("tenant"), Key: "acme", Concurrency: 9}}, state("jobs/orders").Limits)
	assert.False(t, state("jobs/orders").Paused)
}

func TestLimitRows_ShowTheUseOfEachKey(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	q := control.Queue{
		Name: "q", Known: true, Limits: []control.Limit{{Rate: 5}, {By: control.ByKey, Concurrency: 2}, {By: control.ByKey, Key: "vip", Concurrency: 9}},
		Usage: []control.Usage{{By: control.ByKey, Key: "vip", Running: 3}, {By: control.ByKey, Key: "a", Running: 2, Waiting: 1, AtLimit: true}},
	}
	(&shell{out: &out}).print(nil, limitRows(q, waiting.Demand{}))
	assert.Equal(t, "q queue - 5/s 0 - q key (each) 2 - - q key a 2 - 2 - at the limit q key vip 9 - 3 -", strings.Join(strings.Fields(out.String()), " "))
}
