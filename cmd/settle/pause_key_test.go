package main

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/control"
)

func TestPauseKey_IsConfirmedListedAndResumed(t *testing.T) {
	useTemporaryDatabase(t)
	ctl := newLimitsApp(t).Control
	own := control.Limit{By: control.ByKey, Key: "acme", Concurrency: 2}
	require.NoError(t, ctl.SetLimit(t.Context(), "jobs/orders", own))
	run := func(args string) string {
		result := call(t, "", strings.Fields(args+" orders")...)
		require.Zero(t, result.code, result.errs)
		return result.out
	}
	stored := func() control.Queue {
		q, err := ctl.Queue(t.Context(), "jobs/orders")
		require.NoError(t, err)
		return q
	}
	before := stored()
	for want, args := range map[string][]string{
		"-by needs -key":              {"pause", "-by", "key"},
		"-key needs a value and -by":  {"pause", "-key", "acme"},
		"-key needs a value":          {"pause", "-by", "key", "-key", ""},
		"invalid -by":                 {"resume", "-by", "", "-key", "acme"},
		"write a positive duration":   {"pause", "-by", "key", "-key", "acme", "-for", "-1h"},
		"pause needs confirmation":    {"pause", "-by", "key", "-key", "acme "},
		"it is longer than 255 bytes": {"pause", "-by", "key", "-key", strings.Repeat("k", 256)},
	} {
		result := call(t, "", append(args, "orders")...)
		assert.Equal(t, 2, result.code, want)
		assert.Contains(t, result.errs, want)
	}
	assert.Equal(t, "dry run: jobs/orders: paused key = \"acme\" until resumed\n", run("pause -by key -key acme -dry-run"))
	require.Equal(t, before, stored())

	run("pause -by key -key acme")
	run("pause -by header:tenant -key ann")
	run("pause -by header:tenant -key ann -for 1h")
	q := stored()
	require.Len(t, q.KeyPauses, 2)
	assert.WithinDuration(t, time.Now().Add(time.Hour), q.KeyPauses[0].Until, 30*time.Minute)
	assert.False(t, q.Paused)
	assert.Regexp(t, `until resumed +key +acme +`, run("limits list"))
	assert.Contains(t, run("-json limits list"), `{"by":"key","key":"acme","unmatched":false,"until":null}`)

	assert.Equal(t, "jobs/orders: resumed key = \"acme\"\n", run("resume -by key -key acme"))
	assert.Equal(t, "jobs/orders: key = \"acme\" is not paused\n", run("resume -by key -key acme"))
	assert.Equal(t, q.KeyPauses[:1], stored().KeyPauses)
	assert.Equal(t, []control.Limit{own}, stored().Limits)
}

func TestStatus_ListsAPausedKey(t *testing.T) {
	useTemporaryDatabase(t)
	synctest.Test(t, func(t *testing.T) {
		a := newLimitsApp(t)
		orders := a.Queue("orders", 1)
		job.Define[string]("charge").Work(a.Router, func(context.Context, string, *settle.Delivery) error { return nil })
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- a.Run(ctx) }()
		defer func() {
			stop()
			assert.NoError(t, <-done)
		}()
		synctest.Wait()
		require.NoError(t, a.Control.PauseKey(t.Context(), "orders", control.KeyPause{By: control.ByKey, Key: "acme"}))
		time.Sleep(2 * time.Second)
		require.NoError(t, orders.Publish(ctx, settle.Message{Key: "acme"}))
		time.Sleep(5 * time.Minute)
		assert.Zero(t, call(t, "", "status", "-check-urgent").code)
		assert.Contains(t, call(t, "", "queues").out, "1 value")
		assert.Contains(t, call(t, "", "resume", "orders").out, "still paused: 1 value")
		result := call(t, "", "status", "-check")
		assert.Equal(t, 5, result.code)
		assert.Contains(t, result.out, `key = "acme" until resumed`)
		assert.Contains(t, result.out, "limits list jobs/orders")
	})
}
