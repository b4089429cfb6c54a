//go:build !basic

package browser

import (
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

const onSQLite services.Service = "SQLite"

// pool is one replica's connection to a database.
type pool interface {
	Database() *engine.Database
	Close() error
}

// newDatabase creates an empty database, and returns a function that opens a pool for it.
func newDatabase(t *testing.T, service services.Service) func() (pool, error) {
	if service == onSQLite {
		path := filepath.Join(t.TempDir(), "app.db")
		return func() (pool, error) { return sqlite.Open(path, sqlite.Options{BusyTimeout: timeout}) }
	}
	address := services.URL(t, service)
	name := "ui_" + strings.ToLower(rand.Text())
	administer := func(driver, create, drop string) {
		db, err := sql.Open(driver, address)
		require.NoError(t, err)
		_, err = db.Exec(create)
		require.NoError(t, err)
		t.Cleanup(func() {
			_, err := db.Exec(drop)
			assert.NoError(t, errors.Join(err, db.Close()))
		})
	}
	if service == services.Postgres {
		administer("pgx", "CREATE SCHEMA "+name, "DROP SCHEMA "+name+" CASCADE")
		u, err := url.Parse(address)
		require.NoError(t, err)
		query := u.Query()
		query.Set("search_path", name)
		u.RawQuery = query.Encode()
		return func() (pool, error) { return postgres.Open(u.String(), postgres.Options{MaxConns: 4}) }
	}
	administer("mysql", "CREATE DATABASE "+name, "DROP DATABASE "+name)
	config, err := mysqldriver.ParseDSN(address)
	require.NoError(t, err)
	config.DBName = name
	return func() (pool, error) { return mysql.Open(config.FormatDSN(), mysql.Options{MaxConns: 4}) }
}

// balancer sends each POST to the next replica. It makes the two requests of a double click concurrent.
type balancer struct {
	url      string
	emails   *engine.Queue
	replicas []http.Handler

	posts         atomic.Int64
	first, second chan struct{} // closed when that confirmation has arrived
	answered      chan struct{} // receives after each of them
}

// openReplicas serves the UI of a queue that has one completed job and a schedule, and no worker.
func openReplicas(t *testing.T, service services.Service, replicas int, hasControl bool) *balancer {
	ctx := t.Context()
	quiet := slog.New(slog.DiscardHandler)
	open := newDatabase(t, service)
	b := &balancer{first: make(chan struct{}), second: make(chan struct{}), answered: make(chan struct{}, 2)}
	for range replicas {
		db, err := open()
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		b.emails = engine.NewQueue(db.Database(), sqlq.Jobs("jobs", "emails"))
		scheduler := &schedule.Scheduler{DB: db, Logger: quiet, Entries: []schedule.Entry{{
			Name: "digest", When: schedule.Every(time.Hour), To: b.emails, Message: func(time.Time) settle.Message { return settle.Message{} },
		}}}
		require.NoError(t, errors.Join(b.emails.CreateTable(ctx), scheduler.CreateTable(ctx)))
		o := settleui.Options{Tables: []sqlq.Browser{b.emails}, Schedulers: []*schedule.Scheduler{scheduler}, Logger: quiet}
		if hasControl {
			o.Control = control.New(db, control.Options{Logger: quiet})
			require.NoError(t, o.Control.CreateTable(ctx))
		}
		b.replicas = append(b.replicas, settleui.NewStandalone(o))
	}
	receipts, err := b.emails.Enqueue(ctx, settle.Message{})
	require.NoError(t, err)
	require.NoError(t, b.emails.Cancel(ctx, receipts[0].ID))
	server := serveSignedIn(b)
	t.Cleanup(server.Close)
	b.url = server.URL + "/"
	return b
}

func (b *balancer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	await := func(event chan struct{}) {
		select {
		case <-event:
		case <-time.After(timeout):
		}
	}
	switch {
	case r.URL.Path == "/first-click":
		await(b.first)
		return
	case r.PostFormValue("do") == "":
		b.replicas[0].ServeHTTP(w, r)
		return
	}
	n := int(b.posts.Add(1))
	switch n {
	case 1:
		close(b.first)
		await(b.second)
	case 2:
		close(b.second)
	}
	b.replicas[n%len(b.replicas)].ServeHTTP(w, r)
	if n <= 2 {
		b.answered <- struct{}{}
	}
}

// doubleClick presses a button again while the browser waits for the first answer.
func (b *balancer) doubleClick(tab *tab, selector string) {
	tab.do(chromedp.WaitVisible(selector))
	tab.run(fmt.Sprintf(`{ const b = document.querySelector(%q); fetch("/first-click").then(() => b.click()); setTimeout(() => b.click()) }`, selector))
	for range 2 {
		select {
		case <-b.answered:
		case <-time.After(timeout):
			require.Fail(tab.t, "the browser did not submit the form twice")
		}
	}
	tab.do(chromedp.WaitVisible(`//h1[.="Already done"] | //*[@class="report"][not(contains(., "so far"))]`))
}

// requireOneJob waits for the enqueued job, because an operation may outlast its request.
func (b *balancer) requireOneJob(t *testing.T) {
	var ids []string
	require.Eventually(t, func() bool {
		ids, _ = b.emails.SelectJobs(t.Context(), sqlq.JobFilter{State: sqlq.JobReady})
		return len(ids) > 0
	}, timeout, 20*time.Millisecond)
	require.Len(t, ids, 1)
}

// eachDeployment runs a test with one process on SQLite, and with two replicas on each server.
func eachDeployment(t *testing.T, test func(*testing.T, *tab, *balancer)) {
	for _, service := range []services.Service{onSQLite, services.Postgres, services.MySQL, services.MariaDB} {
		for _, hasControl := range []bool{true, false} {
			t.Run(fmt.Sprint(service, " control ", hasControl), func(t *testing.T) {
				replicas := 2
				if service == onSQLite {
					replicas = 1
				}
				tab := newTab(t)
				tab.missing = true // the status of a second submission is 409
				test(t, tab, openReplicas(t, service, replicas, hasControl))
			})
		}
	}
}

func TestRunAgain_EnqueuesOneCopyAfterADoubleClickAndBack(t *testing.T) {
	eachDeployment(t, func(t *testing.T, tab *tab, b *balancer) {
		tab.do(chromedp.Navigate(b.url+"?job=1&source="+url.QueryEscape(b.emails.Name())), press("again"))
		tab.awaitText("h1", "Run 1 completed job again?")
		confirmation := evaluate(tab, chromedp.Evaluate[string]("location.href"))
		b.doubleClick(tab, "button.primary")
		b.requireOneJob(t)

		// The browser may have kept the page, and a replica without a control table may not know the submission.
		tab.run("setTimeout(() => history.back())")
		require.Eventually(t, func() bool {
			isBack, _ := chromedp.Run(tab, chromedp.Evaluate[bool](fmt.Sprintf(`location.href === %q && document.readyState === "complete"`, confirmation)))
			return isBack
		}, timeout, 20*time.Millisecond)
		tab.run(`setTimeout(() => document.querySelector("button.primary")?.click())`)
		tab.awaitText("main", "had already")
		b.requireOneJob(t)
	})
}

func TestSchedules_EnqueueOneJobAfterADoubleClick(t *testing.T) {
	eachDeployment(t, func(t *testing.T, tab *tab, b *balancer) {
		tab.do(chromedp.Navigate(b.url+"?view=schedules"), chromedp.Click("details:has([value=run]) summary"))
		b.doubleClick(tab, "button[value=run]")
		b.requireOneJob(t)
	})
}

func TestWaiting_CancelsJobsThatChangeTheirStateMeanwhile(t *testing.T) {
	tab := newTab(t)
	o := openJobService(t)
	ctx := t.Context()
	q := o.emails.WithQueue("tenants") // no worker consumes it
	delayed := settle.Message{Key: "acme", Delay: time.Hour}
	require.NoError(t, q.Publish(ctx, slices.Concat(slices.Repeat([]settle.Message{delayed, {Key: "acme"}}, 625), []settle.Message{{Key: "globex"}})...))
	tab.do(chromedp.Navigate(o.url+"?state=ready&key=acme&source="+url.QueryEscape(q.Name())), chromedp.Click(`.tabs a[href*="state=waiting"]`))
	tab.awaitText(`.tabs [aria-current]`, "Waiting 1,251")
	tab.awaitText(".picked", "0 selected")
	tab.do(chromedp.Click(`input[name="all"]`), chromedp.Click(`button[value="cancel"]`))
	tab.awaitText("h1", "Cancel 1,250 waiting jobs?")

	scheduled, err := q.SelectJobs(ctx, sqlq.JobFilter{State: sqlq.JobScheduled})
	require.NoError(t, err)
	moved, err := q.ChangeJobs(ctx, scheduled[:249], sqlq.JobChange{Action: sqlq.JobRunNow})
	require.NoError(t, err)
	require.Equal(t, 249, moved.Done)
	tab.do(chromedp.Click("button.primary"))
	tab.awaitText(".report", "1,250 jobs cancelled")
	left, err := q.SelectJobs(ctx, sqlq.JobFilter{State: sqlq.JobWaiting})
	require.NoError(t, err)
	assert.Len(t, left, 1)
}

func TestEdit_RefusesTheFormOfASecondOperator(t *testing.T) {
	o := openJobService(t)
	tabs := []*tab{newTab(t), newTab(t)}
	for i, tab := range tabs {
		tab.do(chromedp.Navigate(o.views()["letters"]+"&letter=10"), chromedp.Click("a.button"), chromedp.WaitVisible("textarea"))
		tab.run(fmt.Sprintf(`document.querySelector("textarea").value = '{"operator":%d}'`, i))
	}
	save := `setTimeout(() => document.querySelector("button.primary").click())`
	tabs[0].run(save)
	tabs[0].awaitText(".report", "1 dead letter redriven")
	o.await(t, sqlq.JobDead, 6) // it has failed again

	tabs[1].missing = true // the status is 409
	tabs[1].run(save)
	tabs[1].awaitText(".error", "redriven or deleted after you opened this form")
	tabs[1].awaitText("textarea", `{"operator":1}`)
	letter, err := o.emails.Job(t.Context(), "10", "emails.dead")
	require.NoError(t, err)
	assert.JSONEq(t, `{"operator":0}`, string(letter.Message.Body))
}
