package main

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/control"
)

// startControlledWorker consumes the site's orders with four workers and shared control, until the test ends.
func startControlledWorker(t *testing.T, s *site, handle func(context.Context)) (*control.Control, *settle.Subscription) {
	quiet := slog.New(slog.DiscardHandler)
	ctl := control.New(s.db, control.Options{Logger: quiet})
	rt := &settle.Runtime{Control: ctl, Logger: quiet}
	sub := rt.Handle(s.orders, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
		handle(ctx)
		return settle.Ack()
	}, settle.JobOptions(4, "orders.dead"))
	done := make(chan error, 1)
	go func() { done <- rt.Run(t.Context()) }()
	t.Cleanup(func() { assert.NoError(t, <-done) })
	require.Eventually(t, func() bool { return rt.Ready() == nil }, deadline, 10*time.Millisecond)
	return ctl, sub
}

func sharedOrders(t *testing.T, ctl *control.Control) control.Queue {
	q, err := ctl.Queue(t.Context(), "jobs/orders")
	require.NoError(t, err)
	return q
}

func TestUI_PausesAndResumesAWorker(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		var handled atomic.Int64
		ctl, sub := startControlledWorker(t, s, func(context.Context) { handled.Add(1) })
		ui, stop := newUIOperator(t, "-url", s.url)
		defer stop()

		page := ui.open(limitsOfOrders).press("do", "pause", "for=&until=")
		assert.Contains(t, page.text(), "paused Resume")
		require.Eventually(t, func() bool { return sub.Status().State == settle.StatePaused }, deadline, 10*time.Millisecond)
		s.enqueue(s.orders, 3, settle.Message{})

		require.NoError(t, ctl.PauseUntil(t.Context(), "orders", time.Now().Add(time.Hour)))
		assert.Zero(t, sharedOrders(t, ctl).PausedUntil, "a handler's pause leaves the operator's alone")

		end := time.Now().UTC().Add(48 * time.Hour).Truncate(time.Minute)
		until := "until=" + end.Format("2006-01-02T15:04")
		page.press("do", "pause", until)
		assert.WithinDuration(t, end, sharedOrders(t, ctl).PausedUntil, 0)

		both := page.press("do", "pause", "for=2h&until="+end.Add(time.Hour).Format("2006-01-02T15:04"))
		assert.Equal(t, http.StatusBadRequest, both.code)
		assert.Contains(t, both.text(), "both a length and an end")
		assert.WithinDuration(t, end, sharedOrders(t, ctl).PausedUntil, 0)

		mustCall(t, "-url", s.url, "pause", "-for", "24h", "orders")
		assert.WithinDuration(t, time.Now().Add(24*time.Hour), sharedOrders(t, ctl).PausedUntil, time.Hour, "the command sets an earlier end")
		page = page.press("do", "pause", "for=2h")
		assert.WithinDuration(t, time.Now().Add(2*time.Hour), sharedOrders(t, ctl).PausedUntil, time.Hour, "and so does the page")

		assert.Zero(t, handled.Load())
		assert.NotContains(t, page.press("do", "resume", "").text(), "Resume")
		require.Eventually(t, func() bool { return handled.Load() == 3 }, deadline, 10*time.Millisecond)
	})
}

func TestUI_SetsEditsAndRemovesALimitOfAWorker(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		ui, stop := newUIOperator(t, "-url", s.url)
		defer stop()
		ui.open(limitsOfOrders).press("do", "set limit", "by=key&concurrency=1")
		s.enqueue(s.orders, 3, settle.Message{Key: "acme"})
		var started atomic.Int64
		ctl, _ := startControlledWorker(t, s, func(context.Context) {
			started.Add(1)
			<-t.Context().Done()
		})
		awaitStarted := func(n int64) {
			t.Helper()
			require.Eventually(t, func() bool { return started.Load() >= n }, deadline, 10*time.Millisecond)
			assert.Equal(t, n, started.Load())
		}
		page := ui.awaitText(limitsOfOrders, "each key 1", "1 of 1 running", "acme at limit")
		awaitStarted(1)

		ui.open(page.find(`href="([^"]*)">Edit`)).press("do", "set limit", "concurrency=2")
		assert.Equal(t, []control.Limit{{By: control.ByKey, Concurrency: 2}}, sharedOrders(t, ctl).Limits)
		page = ui.awaitText(limitsOfOrders, "2 of 2 running")
		awaitStarted(2)

		assert.Contains(t, page.press("do", "remove limit", "").text(), "No limits.")
		assert.Empty(t, sharedOrders(t, ctl).Limits)
		awaitStarted(3)
		assert.Equal(t, http.StatusGone, page.press("do", "remove limit", "").code)
	})
}

func TestLimitErrors_NameTheLabelsAndFlags(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	ui, stop := newUIOperator(t, "-url", s.url)
	defer stop()
	form := ui.open(limitsOfOrders)
	long := strings.Repeat("x", 2000)
	for typed, want := range map[string]string{
		"key=acme&concurrency=1":                 `"Only this value": it is set without "Applies to"; set "Applies to" to the field`,
		"concurrency=1&burst=5":                  `"Burst": it is set without "Rate per second"; set "Rate per second", or remove "Burst"`,
		"concurrency=2000000000":                 `"Concurrency": 2000000000 is out of range; use 1 to 1000000000, or none for no limit`,
		"rate=1e-9":                              `"Rate per second": 1e-09 is out of range`,
		"concurrency=1&by=key&key=" + long:       `"Only this value": it is longer than`,
		"concurrency=1&by=header&header=" + long: `"Applies to": the header name is empty or longer than`,
	} {
		page := form.press("do", "set limit", typed)
		assert.Equal(t, http.StatusBadRequest, page.code, want)
		assert.Contains(t, page.text(), `the limit was not set: limit of queue "jobs/orders": `+want)
	}
	result := call(t, "", "-url", s.url, "limits", "set", "-allow-unknown", "-concurrency", "2000000000", "jobs/orders")
	assert.Equal(t, exitUsage, result.code)
	assert.Contains(t, result.errs, "-concurrency: 2000000000 is out of range; use 1 to 1000000000, or none for no limit")
}
