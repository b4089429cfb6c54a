//go:build !basic

package browser

import (
	"context"
	"log/slog"
	"net/url"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/sqlite"
)

type (
	cart    struct{ Order, Customer string }
	payment struct{ Cents int }
)

var (
	checkout  = job.Define[cart]("order.checkout").Returns[int]()
	price     = job.Define[string]("order.price").Returns[int]()
	paid      = job.DefineSignal[payment]("order.paid")
	cancelled = job.DefineSignal[string]("order.cancelled")
)

// openCheckout returns the page of an order that waits for its payment, and a function that waits for its result.
func openCheckout(t *testing.T) (page string, result func() int) {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	a := app.New(db, app.Config{Logger: slog.New(slog.DiscardHandler), UI: settleui.Options{Title: "Shop"}})
	orders := a.Queue("orders", 2)
	a.Router.Use(price, paid, cancelled)
	price.Work(a.Router, func(_ context.Context, item string, _ *settle.Delivery) (int, error) { return 250 * len(item), nil })
	checkout.Work(a.Router, func(ctx context.Context, _ cart, _ *settle.Delivery) (int, error) {
		_, err := job.Step(ctx, "reserve", func(context.Context) (string, error) { return "shelf 12", nil })
		if err == nil {
			_, err = price.Map(ctx, "price", []string{"mug", "teapot"})
		}
		var got *payment
		var reason *string
		if err == nil {
			err = job.First(ctx, "pay or cancel", 72*time.Hour, paid.Into(&got), cancelled.Into(&reason))
		}
		if got == nil {
			return 0, err
		}
		return got.Cents, err
	})
	require.NoError(t, a.Migrate(t.Context()))
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, a.Run(t.Context())) })
	server := serveSignedIn(a.UI())
	t.Cleanup(func() {
		server.Close()
		running.Wait()
		assert.NoError(t, db.Close())
	})
	id, err := checkout.Enqueue(t.Context(), orders, cart{Order: "1042", Customer: "acme"})
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		waits, err := a.WhyWaiting(t.Context(), id)
		return err == nil && len(waits) == 1 && waits[0].Step == "pay or cancel"
	}, timeout, 20*time.Millisecond)
	return server.URL + "?" + url.Values{"source": {orders.Name()}, "job": {id}}.Encode(), func() int {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		cents, err := checkout.Wait(ctx, orders, id)
		require.NoError(t, err)
		return cents
	}
}

func TestWorkflow_PageSendsTheAwaitedSignal(t *testing.T) {
	tab := newTab(t)
	page, result := openCheckout(t)
	for name, width := range map[string]int64{"workflow": 1100, "workflow-phone": 380} {
		tab.emulate("light", width)
		tab.do(chromedp.Navigate(page))
		tab.run(`document.querySelector("details.signal").open = true`)
		tab.inspect(name)
	}
	send := func(form, value string) {
		tab.run(`document.querySelector("` + form + ` textarea").value = '` + value + `'`)
		tab.do(chromedp.Click(form + ` button[value="signal"]`))
	}
	tab.missing = true // the rejection has the status 400
	send("details.signal", `{"Cents":`)
	tab.awaitText("main", "not valid JSON")
	tab.inspect("workflow-rejected")
	send("main", `{"Cents":2250}`)
	assert.Equal(t, 2250, result())
}
