package browser

import (
	"bytes"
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
	views := busyDay(t)
	host, err := os.Hostname()
	require.NoError(t, err)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		view := views[r.URL.Query().Get("asset")+r.URL.Query().Get("view")]
		if view == nil {
			http.NotFound(w, r)
			return
		}
		w.Header().Set("Content-Type", view.Header().Get("Content-Type"))
		_, _ = w.Write(bytes.ReplaceAll(view.Body.Bytes(), []byte(">"+host+", up"), []byte(">shop-1, up")))
	}))
	defer server.Close()
	require.NoError(t, os.MkdirAll(folder, 0o755))
	for _, name := range []string{"registrations", "letters", "letter"} {
		tab := newTab(t)
		tab.do(chromedp.EmulateViewport(1000, 700), chromedp.Navigate(server.URL+"?view="+name))
		require.NoError(t, os.WriteFile(filepath.Join(folder, name+".png"), ask(tab, chromedp.FullScreenshot(100)), 0o644))
	}
}

// busyDay lives through ten minutes of a service, under a clock that is not real, and returns the views at their end.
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
		const source = "/?source=settlemem%3A+queue+%22orders%22"
		for name, address := range map[string]string{
			"registrations": "/", "letters": source, "letter": source + "&letter=1",
			"style.css": "/?asset=style.css", "script.js": "/?asset=script.js", "icon.svg": "/?asset=icon.svg",
		} {
			views[name] = httptest.NewRecorder()
			page.ServeHTTP(views[name], httptest.NewRequest(http.MethodGet, address, nil))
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
