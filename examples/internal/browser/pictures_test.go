package browser

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

// TestPictures takes the pictures of docs/ui.md: make screenshots runs it, with the folder in SETTLE_SCREENSHOTS.
func TestPictures(t *testing.T) {
	folder := os.Getenv("SETTLE_SCREENSHOTS")
	if folder == "" {
		t.Skip("make screenshots takes the pictures")
	}
	recorded := busyDay(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		view := recorded[r.URL.Query().Get("asset")]
		w.Header().Set("Content-Type", view.Header().Get("Content-Type"))
		_, _ = w.Write(view.Body.Bytes())
	}))
	defer server.Close()
	views := openOffice(t).views()
	views["subscriptions"] = server.URL
	require.NoError(t, os.MkdirAll(folder, 0o755))
	tab := newTab(t)
	tab.emulate("light", 1100)
	for _, name := range []string{"subscriptions", "queues", "jobs", "job", "letters", "control"} {
		tab.do(chromedp.Navigate(views[name]))
		tab.run(`document.querySelector(".process").textContent = "shop-1, up for 10 min"`)
		if name == "jobs" {
			tab.run(`[1, 2].forEach(i => document.querySelectorAll("[name=pick]")[i].click())`)
		}
		require.NoError(t, os.WriteFile(filepath.Join(folder, name+".png"), ask(tab, chromedp.FullScreenshot(100)), 0o644))
	}
}

// busyDay lives through ten minutes of a service, under a clock that is not real, and returns its first page and the
// assets, by asset name.
func busyDay(t *testing.T) map[string]*httptest.ResponseRecorder {
	views := make(map[string]*httptest.ResponseRecorder)
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2026, 12, 1, 9, 0, 0, 0, time.UTC)))
		var broker settlemem.Broker
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		orders, emails := broker.Queue("orders"), broker.Queue("emails")
		options := settle.Options{Workers: 1, Prefetch: 8, MaxAttempts: 4, DeadLetter: "orders.dead"}
		rt.Handle(orders, warehouse(1), options)
		options.DeadLetter = "emails.dead"
		paused := rt.Handle(emails, warehouse(2), options)
		page := settleui.New(rt, settleui.Options{Title: "Shop"})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- rt.Run(ctx) }()
		chance := rand.New(rand.NewPCG(0, 0))
		for i := range 6000 {
			time.Sleep(100 * time.Millisecond)
			if i == 4800 {
				go func() { _ = paused.Pause(ctx) }()
			}
			for range chance.IntN(2 + i%900/300) {
				body := fmt.Appendf(nil, `{"order":%d,"customer":"C-%d","lines":[{"article":"A-%d","count":%d}],"total":"%d.50"}`, 40000+i, chance.IntN(9000), chance.IntN(500), 1+chance.IntN(4), chance.IntN(200))
				m := settle.Message{ID: fmt.Sprint(40000 + i), Body: body, Headers: settle.Headers{"content-type": "application/json", "traceparent": fmt.Sprintf("00-%032x-%016x-01", chance.Uint64(), chance.Uint64())}}
				require.NoError(t, orders.Publish(ctx, m))
				if i%4 == 0 {
					require.NoError(t, emails.Publish(ctx, m))
				}
			}
		}
		for _, name := range []string{"", "style.css", "script.js", "icon.svg"} {
			views[name] = httptest.NewRecorder()
			page.ServeHTTP(views[name], httptest.NewRequest(http.MethodGet, "/?asset="+name, nil))
			require.Equal(t, http.StatusOK, views[name].Code)
		}
		cancel()
		require.NoError(t, <-done)
	})
	return views
}

// warehouse is a handler that behaves the same in each run of one seed.
func warehouse(seed uint64) settle.Handler {
	chance := rand.New(rand.NewPCG(seed, 0))
	return func(_ context.Context, d *settle.Delivery) settle.Outcome {
		time.Sleep(time.Duration(5+chance.ExpFloat64()*20) * time.Millisecond)
		switch n := chance.IntN(400); {
		case n < 1:
			return settle.DeadLetter(fmt.Errorf("order %s: card declined", d.ID))
		case n < 2:
			return settle.DeadLetter(errors.New("warehouse returned 422: unknown article"))
		case n < 40:
			return settle.RetryAfter(time.Second, errors.New("warehouse returned 503"))
		default:
			return settle.Ack()
		}
	}
}
