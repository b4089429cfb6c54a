//go:build !basic

package browser

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// TestPictures takes the screenshots of docs/ui.md. make screenshots runs it, with the output
// directory in SETTLE_SCREENSHOTS.
func TestPictures(t *testing.T) {
	folder := os.Getenv("SETTLE_SCREENSHOTS")
	if folder == "" {
		t.Skip("make screenshots takes the pictures")
	}
	recorded := badHour(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		view := recorded[r.URL.Query().Get("asset")+r.URL.Query().Get("view")]
		w.Header().Set("Content-Type", view.Header().Get("Content-Type"))
		_, _ = w.Write(view.Body.Bytes())
	}))
	defer server.Close()
	views := openJobService(t).views()
	views["queues"] = server.URL
	views["workers"] = server.URL + "?view=workers"
	views["history"] = server.URL + "?view=history"
	views["job"] = server.URL + "?view=job"
	views["workflow"], _ = openCheckout(t)
	require.NoError(t, os.MkdirAll(folder, 0o755))
	tab := newTab(t)
	tab.emulate("light", 1100)
	for _, name := range []string{"queues", "workers", "history", "all-causes", "jobs", "job", "workflow", "letters", "control"} {
		tab.do(chromedp.Navigate(views[name]))
		tab.run(`document.querySelector(".process").textContent = "shop-1, up for 1 h"`)
		tab.run(`document.querySelectorAll(".alerts span").forEach(e => e.innerHTML = e.innerHTML.replace(/by \S+ \(pid/, "by shop-1 (pid"))`)
		switch name {
		case "jobs":
			tab.run(`[1, 2].forEach(i => document.querySelectorAll("[name=pick]")[i].click())`)
		case "job", "workflow":
			tab.run(`document.querySelectorAll("[data-label=Worker]").forEach(e => e.textContent = "shop-1")`)
			tab.run(`document.querySelectorAll("dd").forEach(e => e.innerHTML = e.innerHTML.replace(/ on \S+:\d+/, " on shop-1"))`)
		case "workers": // all of them ran in this process
			tab.run(`document.querySelectorAll("tbody .name").forEach((e, i) => e.firstChild.textContent = "shop-" + (i + 1) + " ")`)
		}
		require.NoError(t, os.WriteFile(filepath.Join(folder, name+".png"), evaluate(tab, chromedp.FullScreenshot(100)), 0o644))
	}
}

// badHour simulates an hour of a service on a fake clock. The process that consumes the orders is
// lost near the end, and one type of email starts to fail. badHour returns
// the pages by view, and the assets by name.
func badHour(t *testing.T) map[string]*httptest.ResponseRecorder {
	views := make(map[string]*httptest.ResponseRecorder)
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2026, 12, 1, 9, 0, 0, 0, time.UTC)))
		ctx, cancel := context.WithCancel(t.Context())
		quiet := slog.New(slog.DiscardHandler)
		path := filepath.Join(t.TempDir(), "app.db")
		var running sync.WaitGroup
		var templateMissing atomic.Bool
		process := func(version, group string, workers int) (*sqlite.DB, *control.Control, *settle.Runtime) {
			db, err := sqlite.Open(path, sqlite.Options{})
			require.NoError(t, err)
			t.Cleanup(func() { _ = db.Close() }) // one is closed already
			ctl := control.New(db, control.Options{Logger: quiet, Version: version})
			queue := db.Queue(sqlq.Jobs("jobs", group))
			require.NoError(t, errors.Join(ctl.CreateTable(ctx), queue.CreateTable(ctx)))
			rt := &settle.Runtime{Logger: quiet, Control: ctl}
			rt.Handle(queue, warehouse(group, &templateMissing), settle.JobOptions(workers, group+".dead"))
			return db, ctl, rt
		}
		db, ctl, web := process("v1.8.0", "emails", 4)
		_, _, reports := process("v1.8.0", "reports", 2)
		lost, _, worker := process("v1.7.2", "orders", 4)
		orders := db.Queue(sqlq.Jobs("jobs", "orders"))
		page := settleui.New(web, settleui.Options{Title: "Shop", Tables: []sqlq.Browser{orders}})
		alive, kill := context.WithCancel(ctx)
		defer kill()
		running.Go(func() { _ = worker.Run(alive) }) // fails when its database is closed below
		running.Go(func() { assert.NoError(t, web.Run(ctx)) })
		running.Go(func() { assert.NoError(t, reports.Run(ctx)) })
		running.Go(func() {
			ctl.RecordBacklog(ctx, func(context.Context) []control.Watched { return []control.Watched{{Source: orders}} })
		})
		chance := rand.New(rand.NewPCG(0, 0))
		publish := func(group string, n int) {
			for range n {
				types := jobTypes[group]
				require.NoError(t, orders.Publish(ctx, settle.Message{To: group, Type: types[chance.IntN(len(types))], Body: []byte("{}")}))
			}
		}
		var failing string // the id of a job with several attempts
		for i := range 720 {
			time.Sleep(5 * time.Second)
			publish("orders", 1+chance.IntN(5))
			publish("emails", chance.IntN(3))
			switch i {
			case 150:
				publish("orders", 220)
			case 570:
				require.NoError(t, lost.Close()) // so that it cannot report its stop
				kill()
			case 630:
				templateMissing.Store(true)
			case 700:
				require.NoError(t, ctl.Pause(ctx, "jobs/reports"))
				publish("reports", 8)
			case 715:
				receipts, err := orders.Enqueue(ctx, settle.Message{
					To: "emails", Type: "email.welcome", Key: "acme", Body: []byte(`{"to":"ann@example.com","locale":"en-GB"}`), ContentType: "application/json",
				})
				require.NoError(t, err)
				failing = receipts[0].ID
			}
		}
		for name, query := range map[string]string{
			"": "", "workers": "view=workers", "history": "view=history&queue=jobs/orders",
			"job":       url.Values{"source": {orders.WithQueue("emails").Name()}, "job": {failing}}.Encode(),
			"style.css": "asset=style.css", "script.js": "asset=script.js", "icon.svg": "asset=icon.svg",
		} {
			views[name] = httptest.NewRecorder()
			uitest.Local(page).ServeHTTP(views[name], httptest.NewRequest(http.MethodGet, "/?"+query, nil))
			require.Equal(t, http.StatusOK, views[name].Code)
		}
		cancel()
		running.Wait()
	})
	return views
}

var jobTypes = map[string][]string{
	"orders": {"order.charge", "order.reserve", "order.ship"}, "emails": {"email.receipt", "email.welcome"}, "reports": {"report.build"},
}

// warehouse returns a router for the job types of a queue. Its jobs are slow, and some fail.
func warehouse(group string, templateMissing *atomic.Bool) settle.Handler {
	router := job.NewRouter()
	for i, name := range jobTypes[group] {
		job.Define[struct{}](name).Work(router, func(context.Context, struct{}, *settle.Delivery) error {
			time.Sleep(time.Duration(1+i)*time.Second + rand.N(2*time.Second))
			switch n := rand.IntN(100); {
			case name == "email.welcome" && templateMissing.Load():
				return errors.New(`template "welcome-v2" not found`)
			case i == 0 && n < 4:
				return settle.Permanent(errors.New("card declined"))
			case n < 4+6*i:
				return errors.New("warehouse returned 503")
			}
			return nil
		})
	}
	return router.Handler()
}
