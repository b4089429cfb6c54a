package main

import (
	"context"
	"errors"
	"html"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file tests what covers a whole table whose groups are not all queues, in the command and the web UI.

// tasksFlags describe the custom table of the manual to the command.
const tasksFlags = "-table tasks -column ID=task_id -column Payload=body -column Group=state -column Attempt=tries " +
	"-column RetryAfter=run_at -column LockedUntil=busy_till -column Cause=last_error "

// eachGroupSite is like eachSite for a test that runs an app.
func eachGroupSite(t *testing.T, test func(*testing.T, *site)) {
	tiers := maps.Clone(sqltest.LongOnMariaDB)
	tiers[sqltest.Postgres] = services.Extended
	eachSiteIn(t, tiers, test)
}

// engineDB gives the apps of all databases one type.
type engineDB struct{ db *engine.Database }

func (e engineDB) Database() *engine.Database { return e.db }

func (e engineDB) Queue(t sqlq.Table) *engine.Queue { return engine.NewQueue(e.db, t) }

func (s *site) newApp(tables ...sqlq.Browser) *app.App[*engine.Queue] {
	return app.New(engineDB{s.db.Database()}, app.Config{Logger: slog.New(slog.DiscardHandler), UI: settleui.Options{Tables: tables}})
}

// runUntil runs an app until the rows of a table that meet a condition number n.
func (s *site) runUntil(a *app.App[*engine.Queue], rows string, n int) {
	s.t.Helper()
	ctx, stop := context.WithCancel(s.t.Context())
	done := make(chan error, 1)
	go func() { done <- a.Run(ctx) }()
	defer func() {
		stop()
		require.NoError(s.t, <-done)
	}()
	s.awaitRows(rows, n)
}

func (s *site) countRows(rows string) (n int) {
	assert.NoError(s.t, s.db.SQL().QueryRow("SELECT COUNT(*) FROM "+rows).Scan(&n))
	return n
}

func (s *site) awaitRows(rows string, n int) {
	s.t.Helper()
	require.Eventually(s.t, func() bool { return s.countRows(rows) == n }, services.Patience(time.Minute), 20*time.Millisecond, "%d rows in %s", n, rows)
}

func failOrAck(_ context.Context, d *settle.Delivery) settle.Outcome {
	if string(d.Body) == "fail" {
		return settle.DeadLetter(errors.New("no such address"))
	}
	return settle.Ack()
}

// seedTasks creates the custom table of the manual. An app has sent five rows and dead-lettered one, and two wait.
func (s *site) seedTasks() *engine.Queue {
	tasks := engine.NewQueue(s.db.Database(), sqlq.Table{
		Name: "tasks", ID: "task_id", Payload: "body", Group: "state", GroupValue: "new",
		Attempt: "tries", RetryAfter: "run_at", LockedUntil: "busy_till", Cause: "last_error",
		Statements: sqlq.Statements{Ack: []string{
			"UPDATE tasks SET state = 'sent', busy_till = NULL WHERE task_id = :id AND tries = :attempt AND busy_till = :token",
		}},
	})
	require.NoError(s.t, tasks.CreateTable(s.t.Context()))
	s.enqueue(tasks, 5, settle.Message{Body: []byte("mail")})
	s.enqueue(tasks, 1, settle.Message{Body: []byte("fail")})
	a := s.newApp()
	a.Consume(tasks, 8, failOrAck, app.With(settle.Options{DeadLetter: "failed"}))
	s.runUntil(a, "tasks WHERE state <> 'new'", 6)
	s.enqueue(tasks, 2, settle.Message{Body: []byte("mail")})
	return tasks
}

// seedFailed lets an app dead-letter two jobs of the queue emails into emails.failed. Then one job waits there,
// and one in a queue that has never had a worker.
func (s *site) seedFailed() {
	emails := s.orders.WithQueue("emails").(*engine.Queue)
	s.enqueue(emails, 2, settle.Message{Body: []byte("fail")})
	a := s.newApp()
	a.Consume(emails, 2, failOrAck, app.With(settle.Options{DeadLetter: "emails.failed"}))
	s.runUntil(a, failedRows, 2)
	s.enqueue(emails, 1, settle.Message{})
	s.enqueue(s.orders, 1, settle.Message{})
}

const (
	failedRows  = "jobs WHERE queue = 'emails.failed' AND processed_at IS NULL"
	waitingRows = "jobs WHERE queue IN ('emails', 'orders') AND processed_at IS NULL"
)

// webPage is a page of the web UI.
type webPage struct {
	ui            http.Handler
	address, html string
}

// visit opens a page of a table, or with an empty table a page of the whole UI.
func visit(ui http.Handler, table, query string) webPage {
	if table != "" {
		query += "&source=table+" + table
	}
	w := httptest.NewRecorder()
	uitest.Local(ui).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/?"+query, nil))
	return webPage{ui, "/?" + query, w.Body.String()}
}

var (
	htmlTag    = regexp.MustCompile(`<[^>]*>`)
	formTarget = regexp.MustCompile(`method="post" action="([^"]*)"`)
	formField  = regexp.MustCompile(`<(?:input type="hidden"|button) name="([^"]*)" value="([^"]*)"`)
)

func (p webPage) text() string {
	return strings.Join(strings.Fields(html.UnescapeString(htmlTag.ReplaceAllString(p.html, " "))), " ")
}

// answer is the response to a form.
type answer struct {
	ui http.Handler
	*httptest.ResponseRecorder
}

// submit posts the page's form, with some of its fields replaced.
func (p webPage) submit(t *testing.T, replaced url.Values) answer {
	t.Helper()
	target := formTarget.FindStringSubmatch(p.html)
	require.NotNil(t, target, p.text())
	form := make(url.Values)
	for _, field := range formField.FindAllStringSubmatch(p.html, -1) {
		form.Add(field[1], html.UnescapeString(field[2]))
	}
	maps.Copy(form, replaced)
	r := httptest.NewRequest(http.MethodPost, "/"+html.UnescapeString(target[1]), strings.NewReader(form.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	a := answer{p.ui, httptest.NewRecorder()}
	uitest.Local(p.ui).ServeHTTP(a, r)
	return a
}

// await returns when the operation that the form has started has ended.
func (a answer) await(t *testing.T) {
	t.Helper()
	location := a.Header().Get("Location")
	if !strings.Contains(location, "work=") {
		return
	}
	require.Eventually(t, func() bool {
		return !strings.Contains(visit(a.ui, "", location[1:]).html, "In progress")
	}, services.Patience(time.Minute), 20*time.Millisecond)
}

// confirm submits a confirmation. The operation may continue after it returns.
func (p webPage) confirm(t *testing.T) answer {
	t.Helper()
	a := p.submit(t, nil)
	require.Equal(t, http.StatusSeeOther, a.Code, a.Body.String())
	return a
}

// confirmAndWait is like confirm, but returns when the operation has ended.
func (p webPage) confirmAndWait(t *testing.T) {
	t.Helper()
	p.confirm(t).await(t)
}

func TestAllJobs_SparesTheFinishedRowsOfACustomTable(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		ui := s.newApp(s.seedTasks()).UI()
		const unknown = "their rows may have finished: sent"
		list := visit(ui, "tasks", "state=ready").text()
		assert.Contains(t, list, "Ready 7 Scheduled 0 Retrying 0 Running 0 Dead 1")
		assert.Contains(t, list, unknown)
		for _, query := range []string{"", "view=search&state=ready"} {
			text := visit(ui, "", query).text()
			assert.Contains(t, text, unknown)
			assert.NotContains(t, text, "Ready jobs of tasks/sent", "its rows are no backlog that needs attention")
			assert.NotContains(t, text, "tasks/failed")
		}

		asked := visit(ui, "tasks", "state=ready&ask=cancel")
		assert.Contains(t, asked.text(), "Cancel 2 ready jobs in 1 queue? Queues: new: 2")
		assert.Contains(t, asked.text(), "The group sent is skipped")
		asked.confirm(t)
		s.awaitRows("tasks WHERE state = 'new'", 0)
		assert.Equal(t, 6, s.countRows("tasks"))
	})
}

func TestQueues_ListsAQueueWithoutWorkersInATableWithRenamedColumns(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		table := sqlq.Standard("renamed", "emails")
		table.Group = "topic"
		emails := engine.NewQueue(s.db.Database(), table)
		require.NoError(t, emails.CreateTable(t.Context()))
		s.enqueue(emails, 1, settle.Message{})
		a := s.newApp()
		a.Consume(emails, 1, failOrAck)
		s.runUntil(a, "renamed", 0)
		s.enqueue(emails.WithQueue("orphan").(*engine.Queue), 1, settle.Message{})
		assert.Contains(t, s.run("-table renamed -column Group=topic queues").out, "orphan")
	})
}

func TestQueueFlag_SparesTheFinishedRowsOfACustomTable(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		s.seedTasks()
		const skipped = `group "sent" skipped`
		queues := s.run(tasksFlags + "queues")
		assert.Regexp(t, `^QUEUE.*\nnew +2 +0 +0 +0 +- +1\nsent +5 `, queues.out)
		assert.Contains(t, queues.errs, `warning: no consumer of group "sent" is recorded`)
		assert.Zero(t, queues.code)
		assert.Len(t, s.origins(tasksFlags+"jobs list -state ready"), 7)
		assert.Equal(t, []string{"new"}, s.origins(tasksFlags+"dead list -each -queue *"))
		status := s.run(tasksFlags + "status -json -max-backlog 2").out
		assert.Contains(t, status, "tasks/sent: no consumer is known")
		assert.NotContains(t, status, `"tasks/sent"`)
		assert.NotContains(t, status, `"tasks/failed"`)

		for selection, want := range map[string]string{
			"-queue tasks/*": "2 jobs", "-queue s*": "0 jobs", "-queue * -queue sent": "7 jobs", "sent": "5 jobs", "-queue f*": "0 jobs",
		} {
			assert.Contains(t, s.run(tasksFlags+"jobs cancel -dry-run -all "+selection).out, want, selection)
		}
		unknown := s.run(tasksFlags + "-control-table missing jobs cancel -yes -all -queue *")
		assert.Equal(t, "0 jobs cancelled\n", unknown.out)
		assert.Contains(t, unknown.errs, `group "new" skipped`)
		assert.Contains(t, s.run(tasksFlags+"-control-table missing jobs list -state ready").out, "new")

		screen, code := s.answer(tasksFlags+"jobs cancel -all -queue *", "y\n", nil)
		assert.Equal(t, exitPartial, code)
		assert.Contains(t, screen, skipped)
		assert.Contains(t, screen, "queue \"new\": 2 jobs\n1 queue: permanently cancel 2 jobs?")
		assert.Equal(t, 6, s.countRows("tasks"))
	})
}

func TestAllJobs_TakesAGroupWithACustomNameForDeadLetters(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		s.seedFailed()
		ui := s.newApp().UI()
		withoutControl := settleui.NewStandalone(settleui.Options{Tables: []sqlq.Browser{s.orders}, Logger: slog.New(slog.DiscardHandler)})
		for _, ui := range []http.Handler{ui, withoutControl} {
			assert.Contains(t, visit(ui, "jobs", "state=ready").text(), "Ready 2 Scheduled 0 Retrying 0 Running 0 Completed 0 Dead 2")
			assert.NotContains(t, visit(ui, "", "view=search&state=ready").text(), "no such address")
			assert.Contains(t, visit(ui, "", "view=search&state=dead").text(), "no such address")
		}
		assert.NotContains(t, visit(ui, "", "").text(), "jobs/emails.failed")

		asked := visit(withoutControl, "jobs", "state=ready&ask=cancel")
		assert.Contains(t, asked.text(), "Queues: emails: 1 orders: 1")
		asked.confirm(t)
		s.awaitRows(waitingRows, 0)
		asked = visit(ui, "jobs", "state=dead&ask=send+back")
		assert.Contains(t, asked.text(), "Queues: emails: 2")
		asked.confirm(t)
		s.awaitRows("jobs WHERE queue = 'emails' AND processed_at IS NULL", 2)
	})
}

func TestQueueFlag_TakesAGroupWithACustomNameForDeadLetters(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		s.seedFailed()
		withoutRecord := "-column FinalState= "
		for _, flags := range []string{"", withoutControl, withoutRecord} {
			for pattern, want := range map[string]string{"orders": "1 job", "emails*": "1 job", "emails.failed": "0 jobs"} {
				assert.Contains(t, s.run(flags+"jobs cancel -dry-run -all -queue "+pattern).out, want, flags+pattern)
			}
			assert.Equal(t, []string{"emails", "orders"}, s.origins(flags+"jobs list -state ready"), flags)
			assert.Len(t, s.origins(flags+"jobs list -state dead"), 2, flags)
			assert.Len(t, s.origins(flags+"dead list -each -queue *"), 2, flags)
		}
		assert.Regexp(t, `\nemails +1 +0 +0 +0 +0 +2\s*\norders`, s.run("queues").out)
		assert.Regexp(t, `\nemails.failed +0 +0 +0 +0 +0 +2`, s.run(withoutControl+"queues").out)
		assert.NotContains(t, s.run("status -json").out, "emails.failed")
		assert.Contains(t, s.run("jobs list emails.failed").errs, "holds dead letters")
		s.exec("UPDATE jobs SET headers = NULL") // as an earlier release leaves them
		assert.Contains(t, s.run(withoutControl+"dead redrive -all -queue *").errs, "original queue unknown")

		s.grant(map[string]string{"jobs": "SELECT, UPDATE"})
		cancelled := call(t, "", "-url", s.operatorURL, "jobs", "cancel", "-yes", "-all", "-queue", "*")
		assert.Equal(t, "2 jobs cancelled\n", cancelled.out, cancelled.errs)
		assert.Equal(t, "2 dead letters redriven\n", s.run("dead redrive -all -queue *").out)
		assert.Equal(t, []string{"emails", "emails"}, s.origins("jobs list -state ready"))
	})
}

func TestConsumedDeadLetters_WaitOnlyForTheirConsumer(t *testing.T) {
	t.Parallel()
	eachGroupSite(t, func(t *testing.T, s *site) {
		s.seedFailed()
		failed := s.orders.WithQueue("emails.failed").(*engine.Queue)
		consumer := func() *app.App[*engine.Queue] {
			a := s.newApp()
			a.Runtime.Handle(failed, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
			return a
		}
		assert.Contains(t, visit(consumer().UI(), "jobs", "state=ready").text(), "Ready 4 ")
		s.runUntil(consumer(), failedRows, 0)

		s.seedFailed()
		s.enqueue(failed, 1, settle.Message{Type: "published"})
		waiting := s.countRows(waitingRows)
		assert.Regexp(t, `\nemails.failed +3 `, s.run("queues").out, "the backlog of its consumer")
		assert.Contains(t, visit(s.newApp().UI(), "jobs", "state=dead").text(), "Dead 0")
		assert.Contains(t, s.run("dead list -queue emails").errs, `group "emails.failed" is not listed`)
		for command, want := range map[string]string{
			"jobs cancel -yes -all -queue *":  jobs(waiting) + " cancelled\n",
			"dead delete -yes -all -queue *":  "0 dead letters deleted\n",
			"dead redrive -all -queue emails": "0 dead letters redriven\n",
		} {
			skipped := s.run(command)
			assert.Equal(t, want, skipped.out)
			assert.Contains(t, skipped.errs, `group "emails.failed" skipped: it is recorded both as a queue and as a dead-letter group`)
			assert.Equal(t, exitPartial, skipped.code)
		}
		assert.Equal(t, callResult{out: "3 jobs cancelled\n", errs: "queue \"emails.failed\": 3 jobs\n"}, s.run("jobs cancel -yes -all -queue emails.failed"))
	})
}
