package main

import (
	"bufio"
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
)

func TestRun_ShipsCancelsAndRefunds(t *testing.T) {
	t.Setenv("SETTLE_UI_TOKEN", "")
	ctx, stop := context.WithTimeout(t.Context(), services.Patience(time.Minute))
	defer stop()
	screen, out := io.Pipe()
	go func() { out.CloseWithError(run(ctx, out)) }()

	var output string
	lines := bufio.NewScanner(screen)
	for lines.Scan() {
		output += lines.Text() + "\n"
		if strings.Contains(lines.Text(), "press Ctrl+C") {
			stop()
		}
	}
	require.NoError(t, lines.Err(), output)
	for text, times := range map[string]int{
		"web UI: http": 1, "1001 was paid and shipped": 1, "1002 was cancelled": 1, "1003 was refunded 990 cents": 1,
		"refund the payment": 1, "release the stock": 2,
	} {
		require.Equal(t, times, strings.Count(output, text), "%q in:\n%s", text, output)
	}
}

func TestCheckout_FollowsTheEarliestEvent(t *testing.T) {
	router := job.NewRouter()
	shop{io.Discard}.register(router)
	pay := func(r *jobtest.Runner) { r.Send(Paid, Payment{Cents: 100}) }
	cancel := func(r *jobtest.Runner) { r.Send(Cancelled, Reason{Text: "too slow"}) }
	expire := func(r *jobtest.Runner) { r.Advance(paymentTimeout + time.Minute) }
	for want, test := range map[string]struct {
		address string
		events  []func(*jobtest.Runner)
		unread  []string
	}{
		"paid and shipped as parcel-7": {"1 Main Street", []func(*jobtest.Runner){pay, cancel}, []string{"order.cancelled"}},
		"cancelled: too slow":          {"1 Main Street", []func(*jobtest.Runner){cancel, pay}, []string{"order.paid"}},
		"not paid in time":             {"1 Main Street", []func(*jobtest.Runner){expire, pay}, []string{"order.paid"}},
		"refunded 100 cents: the carrier has rejected the address": {"", []func(*jobtest.Runner){pay}, nil},
	} {
		r := jobtest.NewRunner(t, router.Handler(), Checkout, Order{Number: "7", Address: test.address})
		require.Equal(t, settle.ActionSnooze, r.RunAll().Action())
		for _, event := range test.events {
			event(r)
		}
		require.Equal(t, settle.ActionAck, r.RunAll().Action())
		require.Equal(t, want, jobtest.Result[string](r))
		require.Equal(t, test.unread, r.Unread())
	}
}
