package settleui_test

import (
	"context"
	"errors"
	"fmt"
	"html"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// actionDB is a database of any kind with the queue jobs/orders and a control table.
type actionDB struct {
	t       *testing.T
	db      *engine.Database
	orders  *engine.Queue
	control *control.Control
	source  string // of the pages that the test uses
}

// eachActionDB runs a test on every database, on the pages of one queue and on those of all queues.
func eachActionDB(t *testing.T, test func(*testing.T, *actionDB)) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		for _, scope := range []string{"one queue", "all queues"} {
			t.Run(kind+"/"+scope, func(t *testing.T) {
				sqltest.ExtendedOnMySQL.Declare(t, kind)
				t.Parallel()
				d := newActionDB(t, kind)
				if scope == "all queues" {
					d.source = "table jobs"
				}
				test(t, d)
			})
		}
	}
}

// openedDB is a database of any kind.
type openedDB interface {
	Database() *engine.Database
	Close() error
}

// openDatabase returns an empty database, which is closed when the test ends.
func openDatabase(t *testing.T, kind string) (db openedDB) {
	var err error
	switch address := sqltest.NewDatabase(t, kind); kind {
	case sqltest.SQLite:
		db, err = sqlite.Open(address, sqlite.Options{})
	case sqltest.Postgres:
		db, err = postgres.Open(address, postgres.Options{MaxConns: 6})
	default:
		db, err = mysql.Open(address, mysql.Options{MaxConns: 6})
	}
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

func newActionDB(t *testing.T, kind string) *actionDB {
	db := openDatabase(t, kind)
	d := &actionDB{t: t, db: db.Database(), control: control.New(db, control.Options{})}
	d.orders = sqltest.Create(t, d.db, sqlq.Jobs("jobs", "orders"))
	d.source = d.orders.Name()
	require.NoError(t, d.control.CreateTable(t.Context()))
	return d
}

// replica returns a new process's UI. It shares only the queue table with the others if c is nil.
func (d *actionDB) replica(c *control.Control) *visitor {
	return &visitor{t: d.t, page: settleui.NewStandalone(settleui.Options{
		Tables: []sqlq.Browser{d.orders}, Control: c, Logger: slog.New(slog.DiscardHandler),
		Allow: func(*http.Request) bool { return true },
	})}
}

// list returns the address of a list, given further pairs of parameters and values.
func (d *actionDB) list(state sqlq.JobState, more ...string) string {
	return "?" + form(append(more, "source", d.source, "state", string(state))...).Encode()
}

// pageOf returns the address of a job or a letter.
func (d *actionDB) pageOf(kind, id string) string {
	return "?" + form("source", d.orders.Name(), kind, id).Encode()
}

func (d *actionDB) enqueue(n int, m settle.Message) (ids []string) {
	d.t.Helper()
	receipts, err := d.orders.Enqueue(d.t.Context(), slices.Repeat([]settle.Message{m}, n)...)
	require.NoError(d.t, err)
	for _, r := range receipts {
		ids = append(ids, r.ID)
	}
	return ids
}

// in returns the IDs of the jobs in a state.
func (d *actionDB) in(state sqlq.JobState) []string {
	ids, err := d.orders.SelectJobs(d.t.Context(), sqlq.JobFilter{State: state, DeadLetter: "orders.dead"})
	assert.NoError(d.t, err)
	return ids
}

// start makes ready jobs look as if a worker had claimed them, with a lease that outlasts the test.
func (d *actionDB) start(ids ...string) {
	d.t.Helper()
	l, err := d.orders.Enqueue(d.t.Context(), settle.Message{To: "clock", Delay: 1000 * timeout})
	require.NoError(d.t, err)
	far := fmt.Sprintf("(SELECT far FROM (SELECT MAX(retry_after) AS far FROM jobs WHERE id = %s) AS c)", l[0].ID)
	sqltest.Exec(d.t, d.db, fmt.Sprintf("UPDATE jobs SET attempt = 2, locked_until = %s WHERE id IN (%s)", far, strings.Join(ids, ", ")))
	sqltest.Exec(d.t, d.db, "DELETE FROM jobs WHERE queue = 'clock'")
}

// fail turns a job of start into one that waits for its next attempt.
func (d *actionDB) fail(id string) {
	sqltest.Exec(d.t, d.db, "UPDATE jobs SET retry_after = locked_until WHERE id = "+id)
	sqltest.Exec(d.t, d.db, "UPDATE jobs SET locked_until = NULL WHERE id = "+id)
}

// deadLetter runs a worker until it has dead-lettered all waiting jobs, each with its key as the cause.
func (d *actionDB) deadLetter() {
	d.t.Helper()
	stop := sqltest.Serve(d.t, func(rt *settle.Runtime) {
		rt.Handle(d.orders, func(_ context.Context, job *settle.Delivery) settle.Outcome {
			return settle.DeadLetter(errors.New(job.Key))
		}, settle.Options{Workers: 2, MaxAttempts: 3, DeadLetter: "orders.dead"})
	})
	require.Eventually(d.t, func() bool { return len(d.in(sqlq.JobUnfinished)) == 0 }, timeout, 20*tick)
	require.NoError(d.t, stop())
}

// askOnJobPage opens a job's page, and presses one of its buttons.
func (d *actionDB) askOnJobPage(v *visitor, id, ask string) view {
	d.t.Helper()
	page := v.open(d.pageOf("job", id))
	require.Contains(d.t, page.html, `name="ask" value="`+ask+`"`)
	return v.post(html.UnescapeString(postForm.FindStringSubmatch(page.html)[1]), "pick", id, "ask", ask)
}

// actionOptions admits every request.
func actionOptions() settleui.Options {
	return settleui.Options{Allow: func(*http.Request) bool { return true }}
}
