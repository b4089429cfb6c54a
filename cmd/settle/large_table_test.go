package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// largeTable is the table jobs, on one connection so that package reads can count its queries.
type largeTable struct {
	t      *testing.T
	url    string // for the command
	db     *engine.Database
	orders *engine.Queue
	ui     http.Handler
	rows   int // inserted so far
}

// eachLargeTable runs a test on every database. The clock is fake, so no time limit ends a query.
func eachLargeTable(t *testing.T, test func(*testing.T, *largeTable)) {
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			url := sqltest.NewDatabase(t, kind)
			synctest.Test(t, func(t *testing.T) {
				l := &largeTable{t: t, url: url, db: reads.Open(t, kind, url)}
				if kind == sqltest.SQLite {
					l.url = "sqlite:" + url
					l.db.DB.(*engine.SQL).Pool.SetMaxOpenConns(1)
				}
				l.orders = sqltest.Create(t, l.db, sqlq.Jobs("jobs", "orders"))
				reads.DisableAutovacuum(t, l.db, "jobs")
				ctl := control.New(&sqlBackend{db: l.db}, control.Options{})
				require.NoError(t, ctl.CreateTable(t.Context()))
				l.ui = settleui.NewStandalone(settleui.Options{Tables: []sqlq.Browser{l.orders}, Control: ctl})
				test(t, l)
			})
		})
	}
}

// add inserts n jobs in a state. No two rows of the table have the same time.
func (l *largeTable) add(queue string, state sqlq.JobState, n int) {
	l.t.Helper()
	format := map[string]string{
		sqltest.SQLite:   "(%d + n.i) * 1000000",
		sqltest.Postgres: "to_timestamp(%d + n.i)",
		sqltest.MySQL:    "TIMESTAMP('1970-01-01') + INTERVAL (%d + n.i) SECOND",
	}[l.db.Dialect.Name()]
	past := fmt.Sprintf(format, 900_000_000+l.rows) // before the fake clock starts
	future := fmt.Sprintf(format, 4_000_000_000+l.rows)
	payload := `"` + strings.Repeat("x", 120) + `"` // SQLite's table then has the same depth from 15,000 rows on
	fields := map[sqlq.JobState][2]string{
		sqlq.JobReady:     {"retry_after", past},
		sqlq.JobScheduled: {"retry_after", future},
		sqlq.JobRetrying:  {"retry_after, attempt, cause", future + ", 2, 'failed'"},
		sqlq.JobRunning:   {"retry_after, attempt, locked_until", past + ", 2, " + future},
		sqlq.JobCompleted: {"retry_after, attempt, final_state, processed_at", future + ", 2, 'succeeded', " + past},
		sqlq.JobDead:      {"retry_after, attempt, final_state, cause", past + ", 2, 'dead', 'failed'"},
	}[state]
	sqltest.Exec(l.t, l.db, fmt.Sprintf("INSERT INTO jobs (queue, payload, %s) WITH RECURSIVE d (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM d WHERE i < 999) "+
		"SELECT '%s', '%s', %s FROM (SELECT 1000 * a.i + b.i AS i FROM d AS a, d AS b WHERE a.i <= %[5]d / 1000) AS n WHERE n.i < %[5]d ORDER BY n.i",
		fields[0], queue, payload, fields[1], n))
	l.rows += n
}

// analyze updates the statistics of the table.
func (l *largeTable) analyze() {
	statement := "ANALYZE jobs"
	if l.db.Dialect.Name() == sqltest.MySQL {
		statement = "ANALYZE TABLE jobs"
	}
	sqltest.Exec(l.t, l.db, statement)
}

// clearCounts discards the cached counts, as every change by an operator does.
func (l *largeTable) clearCounts() {
	_, err := l.orders.ChangeJobs(l.t.Context(), nil, sqlq.JobChange{Action: sqlq.JobCancel})
	require.NoError(l.t, err)
}

// get returns a page of the UI, once the counts that it has started have ended.
func (l *largeTable) get(address string) string {
	l.t.Helper()
	w := httptest.NewRecorder()
	uitest.Local(l.ui).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/"+address, nil))
	synctest.Wait()
	require.Equal(l.t, http.StatusOK, w.Code, w.Body.String())
	require.NotContains(l.t, w.Body.String(), "unavailable")
	require.NotContains(l.t, w.Body.String(), "could not be checked")
	return w.Body.String()
}
