//go:build !basic

package browser

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// workerFile names the variable that makes the test binary a worker on a SQLite file.
const workerFile = "BROWSER_TEST_WORKER"

var payments = sqlq.Standard("jobs", "payments")

func TestMain(m *testing.M) {
	path := os.Getenv(workerFile)
	if path == "" {
		os.Exit(m.Run())
	}
	db, err := sqlite.Open(path, sqlite.Options{})
	if err == nil {
		rt := &settle.Runtime{Control: control.New(db, control.Options{Version: "v1.2.3"})}
		rt.Handle(db.Queue(payments), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.JobOptions(4, "payments.dead"))
		ctx, cancel := context.WithTimeout(context.Background(), 2*timeout) // in case the test itself is killed
		defer cancel()
		err = rt.Run(ctx)
	}
	fmt.Fprintln(os.Stderr, "worker ended:", err)
}

func TestFleet_KilledWorkersShowAsAWarningAndARisingBacklog(t *testing.T) {
	t.Parallel() // it mostly waits for the workers to count as lost
	path := filepath.Join(t.TempDir(), "app.db")
	db, err := sqlite.Open(path, sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	queue := db.Queue(payments)
	ctl := control.New(db, control.Options{Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, errors.Join(queue.CreateTable(t.Context()), ctl.CreateTable(t.Context())))
	var kills []func()
	for range 2 {
		worker := exec.Command(os.Args[0])
		worker.Env = append(os.Environ(), workerFile+"="+path)
		require.NoError(t, worker.Start())
		kill := sync.OnceFunc(func() {
			assert.NoError(t, worker.Process.Kill())
			_ = worker.Wait() // it reports the signal
		})
		t.Cleanup(kill)
		kills = append(kills, kill)
	}
	var background sync.WaitGroup
	t.Cleanup(background.Wait)
	background.Go(func() {
		ctl.RecordBacklog(t.Context(), func(context.Context) []control.Watched { return []control.Watched{{Source: queue}} })
	})
	server := serveSignedIn(settleui.NewStandalone(settleui.Options{Tables: []sqlq.Browser{queue}, Control: ctl}))
	t.Cleanup(server.Close)

	tab := newTab(t)
	tab.emulate("light", 1200)
	tab.do(chromedp.Navigate(server.URL + "?view=workers"))
	tab.awaitText("tbody tr:nth-child(2)", "live v1.2.3")
	tab.awaitText("tbody tr:nth-child(2)", "jobs/payments 0 of 4 busy")
	tab.do(chromedp.Navigate(server.URL))
	tab.awaitText(".queues .state", "active")
	tab.awaitText(".report", "Nothing needs attention")

	for _, kill := range kills {
		kill()
	}
	background.Go(func() {
		for tick := time.Tick(100 * time.Millisecond); t.Context().Err() == nil; <-tick {
			_ = queue.Publish(t.Context(), settle.Message{}) // the backlog below shows that it works
		}
	})
	tab.awaitText(".alerts .no-workers", "jobs/payments No live worker") // without a reload
	tab.awaitText(".queues .state", "no live worker")
	tab.awaitText(".alerts .growing", "growing by")
	tab.checkAccessibility()

	tab.do(chromedp.Click(".alerts .no-workers a"))
	tab.awaitText("h1", "Workers of jobs/payments")
	assert.Equal(t, 2, strings.Count(evaluate(tab, chromedp.TextContent("tbody")), "lost last seen"))
	tab.checkAccessibility()

	tab.do(chromedp.Click(".alerts .growing a"))
	tab.awaitText("h1", "History of jobs/payments")
	tab.awaitText(".figures", "growing by")
	const rises = `(h => h.length > 1 && h.at(-1) > h[0])([...document.querySelector(".chart").querySelectorAll("rect.half")].map(r => r.height.baseVal.value))`
	require.Eventually(t, func() bool { return evaluate(tab, chromedp.Evaluate[bool](rises)) }, timeout, 100*time.Millisecond, "the chart rises")
	tab.do(chromedp.Click("#points summary"))
	tab.checkAccessibility()
}
