package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

// seeded holds the ids of some of the rows that seed stores.
type seeded struct{ dead, ready, completed, batch string }

// seed stores two rows of each kind that a command can select. It adds similar rows that must not be
// selected: in other queues, and with types that differ only in case, in trailing space, or where SQL
// LIKE would treat "_" as a wildcard.
func (s *site) seed() (ids seeded) {
	job := func(queue, jobType string, delay time.Duration) settle.Message {
		return settle.Message{To: queue, Type: jobType, Body: []byte("body"), Delay: delay}
	}
	var jobs, dead []settle.Message
	for _, jobType := range []string{"a_1", "b_1", "A_1", "a_1 ", "ax1"} {
		for _, queue := range []string{"orders", "Orders", "emails"} {
			jobs = append(jobs, job(queue, jobType, time.Hour), job(queue+deadSuffix, jobType, 0))
			dead = append(dead, job(queue, jobType, 0))
		}
		s.addOutboxDeadLetters(2, jobType)
	}
	require.NoError(s.t, s.orders.Publish(s.t.Context(), slices.Repeat(jobs, 2)...))
	require.NoError(s.t, s.deadTable().Publish(s.t.Context(), slices.Repeat(dead, 2)...))
	ids.dead = s.enqueue(s.orders, 1, job("orders.dead", "single", 0))[0]
	ids.ready = s.enqueue(s.orders, 1, job("orders", "single", 0))[0]
	ids.completed = s.enqueue(s.orders, 1, job("orders", "single", 0))[0]
	require.NoError(s.t, s.orders.Cancel(s.t.Context(), ids.completed))
	s.newBatch(2)
	ids.batch = s.newBatch(2)
	s.exec("INSERT INTO schedules VALUES ('invoices: 30 6 * * *', '2026-01-15T06:30:00Z')")
	return ids
}

func (s *site) newBatch(members int) (id string) {
	b, err := s.batches.Create(s.t.Context())
	require.NoError(s.t, err)
	require.NoError(s.t, b.Publish(s.t.Context(), make([]settle.Message, members)...))
	return b.ID()
}

// selectOn returns the SELECT privilege on each table.
func selectOn(tables ...string) map[string]string {
	privileges := make(map[string]string)
	for _, table := range tables {
		privileges[table] = "SELECT"
	}
	return privileges
}

// operate runs a command as the operator, with two lines of input.
func (s *site) operate(command string) callResult {
	return call(s.t, "one\ntwo\n", append([]string{"-url", s.operatorURL}, strings.Fields(command)...)...)
}

// openAsOperator returns the database and its queue table on the operator's connection.
func (s *site) openAsOperator() (*sqlBackend, sqlq.Browser) {
	kind, address, err := parseURL(s.operatorURL)
	require.NoError(s.t, err)
	srv, err := openSQL(kind, address, defaultTable, nil)
	require.NoError(s.t, err)
	s.t.Cleanup(srv.close)
	db := srv.(*sqlBackend)
	table, err := db.browser(s.t.Context())
	require.NoError(s.t, err)
	return db, table
}

// operatorUI returns the web UI on the operator's connection, and the address of the queue "orders".
func (s *site) operatorUI() (ui http.Handler, orders string) {
	db, table := s.openAsOperator()
	batches, err := db.batches(s.t.Context(), nil)
	require.NoError(s.t, err)
	ui = settleui.NewStandalone(settleui.Options{
		Tables: []sqlq.Browser{table}, Batches: []*batch.Batches{batches}, Outboxes: []*outbox.Box{db.outbox("outbox")},
		Schedulers: []*schedule.Scheduler{db.scheduler("schedules")}, Control: control.New(db, control.Options{}),
		Logger: slog.New(slog.DiscardHandler),
	})
	return ui, "/?source=" + url.QueryEscape(s.orders.Name())
}

func TestReading_NeedsOnlySelectAndChangesNothing(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		ids := s.seed()
		s.grant(selectOn(siteTables...))
		before := s.snapshot()
		for _, command := range []string{
			"status", "workers", "queues", "limits", "outbox", "schedules", "depth orders", "tail orders", "init",
			"jobs list -text body orders", "jobs show orders " + ids.completed,
			"batches list", "batches show " + ids.batch, "batches cancel -dry-run " + ids.batch,
			"dead list orders.dead", "dead list -text body orders.dead", "dead show orders.dead " + ids.dead,
			"dead list -from orders table:jobs_dead", "dead list -each outbox:outbox",
			"dead redrive -dry-run -all orders.dead", "dead delete -dry-run -all outbox:outbox",
			"dead edit -dry-run -body new orders.dead " + ids.dead,
			"jobs cancel -dry-run -all orders", "jobs run -dry-run -all orders", "jobs priority -dry-run -to 1 -all orders",
			"pause -dry-run orders", "resume -dry-run orders", "limits set -dry-run -rate 1 orders", "publish -dry-run orders",
		} {
			a := s.operate(command)
			assert.Zero(t, a.code, "%s: %s", command, a.errs)
			assert.NotContains(t, a.errs, "denied", command)
		}
		ui, orders := s.operatorUI()
		for _, page := range []string{
			"/", "/?view=workers", "/?view=history", "/?view=limits", "/?view=limits&queue=jobs/orders", "/?view=schedules",
			"/?view=outbox", "/?view=batches", "/?view=batches&id=" + ids.batch, "/?source=" + url.QueryEscape(s.box.Name()),
			orders, orders + "&state=dead", orders + "&letter=" + ids.dead + "&edit", orders + "&ask=delete",
			orders + "&state=scheduled", orders + "&job=" + ids.ready, orders + "&state=ready&ask=cancel",
		} {
			require.EventuallyWithT(t, func(t *assert.CollectT) { // a page can time out on a busy machine
				w := httptest.NewRecorder()
				uitest.Local(ui).ServeHTTP(w, httptest.NewRequest(http.MethodGet, page, nil))
				assert.Equal(t, http.StatusOK, w.Code)
				assert.NotContains(t, w.Body.String(), "denied")
			}, services.Patience(30*time.Second), 10*time.Millisecond, page)
		}
		assert.Empty(t, s.changedSince(before))
	})
}

func TestReading_LeavesSQLiteFileUnchanged(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.seed()
	dir := t.TempDir()
	path := dir + "/backup #1.db"
	s.exec("VACUUM INTO '%s'", path) // the copy is not in WAL mode
	before, err := os.ReadFile(path)
	require.NoError(t, err)
	for _, command := range []string{"queues", "status", "dead list orders.dead", "jobs cancel -dry-run -all orders"} {
		mustCall(t, append([]string{"-url", "sqlite:" + path}, strings.Fields(command)...)...)
	}
	after, err := os.ReadFile(path)
	require.NoError(t, err)
	assert.True(t, bytes.Equal(before, after), "the file has changed")
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	assert.Len(t, files, 1)
	assert.Equal(t, "2 dead letters redriven\n", mustCall(t, "-url", "sqlite:"+path, "dead", "redrive", "-type", "a_1", "orders.dead"))
}

// Each change first runs with SELECT only, and then with the privileges that the manual lists.
func TestChange_NeedsDocumentedPrivilegesAndTouchesOnlyItsSelection(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	type privileges = map[string]string
	type rows = map[string]int
	const update, remove, insert, all = "SELECT, UPDATE", "SELECT, DELETE", "SELECT, INSERT", "SELECT, INSERT, UPDATE, DELETE"
	eachSite(t, func(t *testing.T, s *site) {
		ids := s.seed()
		cancelledBatch := rows{"jobs": 2, "jobs_batches": 1}
		if s.kind == kindSQLite { // the time of the cancellation is stored only with the INSERT privilege
			cancelledBatch["jobs_batch_parts"] = 1
		}
		for _, c := range []struct {
			command string
			needs   privileges
			changes rows
		}{
			{"jobs priority -yes -to 3 -type a_1 orders", privileges{"jobs": update, "jobs_dead": "SELECT"}, rows{"jobs": 2}},
			{"jobs run -yes -type a_1 orders", privileges{"jobs": update, "jobs_dead": "SELECT"}, rows{"jobs": 2}},
			{"jobs cancel -yes -type a_1 orders", privileges{"jobs": update, "jobs_dead": "SELECT"}, rows{"jobs": 2}},
			{"dead redrive -type a_1 orders.dead", privileges{"jobs": update}, rows{"jobs": 2}},
			{"dead edit -yes -body new orders.dead " + ids.dead, privileges{"jobs": update}, rows{"jobs": 1}},
			{"dead delete -yes -type b_1 orders.dead", privileges{"jobs": remove}, rows{"jobs": 2}},
			{"dead delete -yes -type b_1 -from orders table:jobs_dead", privileges{"jobs": "SELECT", "jobs_dead": remove}, rows{"jobs_dead": 2}},
			{"dead redrive -type a_1 outbox:outbox", privileges{"outbox": "SELECT", "outbox_relay": update}, rows{"outbox_relay": 2}},
			{"dead delete -yes -type b_1 outbox:outbox", privileges{"outbox": remove, "outbox_relay": remove}, rows{"outbox": 2, "outbox_relay": 2}},
			{
				"batches cancel -yes " + ids.batch,
				privileges{"jobs": update, "jobs_batches": update, "jobs_batch_parts": "SELECT"},
				cancelledBatch,
			},
			{"publish orders", privileges{"jobs": insert}, rows{"jobs": 2}},
			{"pause -allow-unknown jobs/orders", privileges{"settle_control": all}, rows{"settle_control": 1}},
			{"limits set -rate 5 jobs/orders", privileges{"settle_control": all}, rows{"settle_control": 1}},
			{"resume jobs/orders", privileges{"settle_control": all}, rows{"settle_control": 1}},
			{"limits remove jobs/orders", privileges{"settle_control": all}, rows{"settle_control": 1}},
		} {
			s.checkChange(c.command, c.needs, c.changes)
		}

		s.exec("UPDATE jobs SET queue = 'members.dead' WHERE batch_id <> '%s'", ids.batch)
		s.checkChange("dead redrive -all members.dead",
			privileges{"jobs": update, "jobs_batches": "SELECT", "jobs_batch_parts": "INSERT"}, rows{"jobs": 2, "jobs_batch_parts": 1})

		s.grant(privileges{"jobs": insert, "jobs_dead": "SELECT"})
		before := s.snapshot()
		_, table := s.openAsOperator()
		r, err := table.WithQueue("orders").ChangeJobs(t.Context(), []string{ids.completed, ids.ready}, sqlq.JobChange{Action: sqlq.JobRunAgain})
		require.NoError(t, err)
		assert.Equal(t, 1, r.Skipped)
		assert.Equal(t, rows{"jobs": 1}, s.changedSince(before))

		s.grant(privileges{"jobs": "SELECT", "outbox": remove, "outbox_relay": remove})
		s.exec("UPDATE outbox_relay SET state = 'dropped' WHERE state = 'waiting'")
		before = s.snapshot()
		db, _ := s.openAsOperator()
		_, err = db.outbox("outbox").Purge(t.Context(), 0)
		require.NoError(t, err)
		assert.Equal(t, rows{"outbox": 2, "outbox_relay": 2}, s.changedSince(before))

		s.exec("DELETE FROM jobs") // a row keeps its id when it leaves the dead-letter table
		s.checkChange("dead redrive -type a_1 -from orders table:jobs_dead",
			privileges{"jobs": insert, "jobs_dead": "SELECT, UPDATE, DELETE"}, rows{"jobs": 2, "jobs_dead": 2})
	})
}

func TestQueues_NeedsNoPrivilegeOnTheContentOfJobs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	s := newSite(t, services.Postgres)
	s.enqueue(s.orders, 1, settle.Message{})
	s.addFailed(settle.Message{To: "orders.dead"}, "rejected")
	s.enqueue(s.queueOf("purge_dead"), 2, settle.Message{Delay: time.Hour})
	const columns = "id, queue, attempt, priority, retry_after, locked_until, processed_at, expires_at"
	for flags, more := range map[string]string{"": ", final_state", "-column FinalState= ": ""} {
		s.grant(map[string]string{"jobs": "SELECT (" + columns + more + ")"})
		listed := s.operate(withoutControl + flags + "queues")
		assert.Zero(t, listed.code, listed.errs)
		assert.Regexp(t, `orders +1 `, listed.out)
		if more != "" {
			assert.Regexp(t, `purge_dead +0 +2 `, listed.out, "the final states still show that it is a queue")
		}
	}
}

// checkChange checks that a command fails and changes nothing with SELECT only, and that it changes
// the given numbers of rows with the privileges that it needs.
func (s *site) checkChange(command string, needs map[string]string, changes map[string]int) {
	before := s.snapshot()
	if s.kind != kindSQLite {
		s.grant(selectOn(siteTables...))
		a := s.operate(command)
		assert.NotZero(s.t, a.code, command)
		assert.Contains(s.t, a.errs, "denied", command)
		assert.Empty(s.t, s.changedSince(before), command)
	}
	s.grant(needs)
	a := s.operate(command)
	assert.Zero(s.t, a.code, "%s: %s", command, a.errs)
	assert.Equal(s.t, changes, s.changedSince(before), command)
}

// interruptedContext is cancelled when a caller checks it after the first row has changed.
type interruptedContext struct {
	context.Context
	cancel  context.CancelFunc
	changed func() bool
}

func (c interruptedContext) Err() error {
	if c.Context.Err() == nil && c.changed() {
		c.cancel()
	}
	return c.Context.Err()
}

// count returns the result of a query for a number.
func (s *site) count(query string) (n int) {
	assert.NoError(s.t, s.db.SQL().QueryRow(query).Scan(&n), query)
	return n
}

func TestChange_InterruptedReportsItsCountAndCanBeRepeated(t *testing.T) {
	t.Parallel()
	const total = 110 // more rows than one transaction changes
	eachSite(t, func(t *testing.T, s *site) {
		s.enqueue(s.orders, total, settle.Message{To: "orders.dead"})
		s.enqueue(s.orders, total, settle.Message{To: "refunds.dead"})
		s.enqueue(s.orders, total, settle.Message{To: "emails", Delay: time.Hour})
		s.addOutboxDeadLetters(3, "event")
		id := s.newBatch(total)
		for _, c := range []struct {
			command string
			left    string // the rows that are yet to be changed
			report  string // with the number of changed rows
		}{
			{"batches cancel -yes " + id, "jobs WHERE queue = 'orders' AND processed_at IS NULL", "%d of 110 pending members have ended"},
			{"dead redrive -all orders.dead", "jobs WHERE queue = 'orders.dead'", "%d dead letters redriven"},
			{"dead delete -yes -all refunds.dead", "jobs WHERE queue = 'refunds.dead'", "%d dead letters deleted"},
			{"dead redrive -all outbox:outbox", "outbox_relay WHERE state = 'set aside'", "%d dead letter redriven"},
			{"jobs priority -yes -to 3 -all emails", "jobs WHERE queue = 'emails' AND priority <> 3", "%d jobs set to priority 3"},
			{"jobs cancel -yes -all emails", "jobs WHERE queue = 'emails' AND processed_at IS NULL", "%d jobs cancelled"},
		} {
			left := func() int { return s.count("SELECT COUNT(*) FROM " + c.left) }
			selected := left()
			a := s.interrupt(c.command, "", func() bool { return left() < selected })
			assert.Equal(t, exitInterrupted, a.code, "%s: %s", c.command, a.errs)
			assert.NotZero(t, left(), c.command)
			assert.Contains(t, a.out+a.errs, fmt.Sprintf(c.report, selected-left()), c.command)

			mustCall(t, append([]string{"-url", s.url}, strings.Fields(c.command)...)...)
			assert.Zero(t, left(), c.command)
		}

		input := strings.Repeat("line\n", batchMessages+1)
		published := func() int { return s.count("SELECT COUNT(*) FROM jobs WHERE queue = 'imports'") }
		a := s.interrupt("publish imports", input, func() bool { return published() > 0 })
		assert.Equal(t, exitInterrupted, a.code)
		assert.Contains(t, a.errs, fmt.Sprintf("-skip %d", published()))
		assert.Zero(t, call(t, input, "-url", s.url, "publish", "-skip", fmt.Sprint(published()), "imports").code)
		assert.Equal(t, batchMessages+1, published())
	})
}

// interrupt runs a command, and interrupts it once changed reports true.
func (s *site) interrupt(command, input string, changed func() bool) callResult {
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	var out, errs bytes.Buffer
	sh := &shell{in: strings.NewReader(input), out: &out, errs: &errs}
	code := sh.run(interruptedContext{ctx, cancel, changed}, append([]string{"settle", "-url", s.url}, strings.Fields(command)...))
	return callResult{out.String(), errs.String(), code}
}

// The server commits a transaction that it has received, even if the client stops waiting.
func TestRedrive_InterruptedDuringTransactionCountsIt(t *testing.T) {
	t.Parallel()
	s := newSite(t, services.Postgres)
	s.enqueue(s.orders, 2, settle.Message{To: "orders.dead"})
	blocker, err := s.db.SQL().Begin()
	require.NoError(t, err)
	defer func() { _ = blocker.Rollback() }()
	var pid int
	require.NoError(t, blocker.QueryRow("SELECT pg_backend_pid() FROM jobs LIMIT 1 FOR UPDATE").Scan(&pid))

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var out bytes.Buffer
	done := make(chan struct{})
	go func() {
		defer close(done)
		(&shell{out: &out, errs: io.Discard}).run(ctx, []string{"settle", "-url", s.url, "dead", "redrive", "-all", "orders.dead"})
	}()
	blocked := fmt.Sprintf("SELECT COUNT(*) FROM pg_stat_activity WHERE %d = ANY (pg_blocking_pids(pid))", pid)
	require.Eventually(t, func() bool { return s.count(blocked) > 0 }, deadline, 10*time.Millisecond)
	cancel()
	require.NoError(t, blocker.Rollback())
	<-done
	assert.Equal(t, "2 dead letters redriven\n", out.String())
	assert.Equal(t, 2, s.count("SELECT COUNT(*) FROM jobs WHERE queue = 'orders'"))
}
