package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestJobsList_SearchFindsWhatTheListHas(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		s.seedTenants()
		for _, queue := range []string{"t-a", "t-a.dead", "other", "review", "t-b-dlq"} {
			s.enqueue(s.orders, 3, settle.Message{To: queue, Type: "email"})
		}
		s.exec("UPDATE jobs SET processed_at = retry_after, final_state = 'succeeded' WHERE id IN (15, 18, 21)")
		s.exec("UPDATE jobs SET final_state = 'dead' WHERE queue = 'review' OR id IN (19, 20, 27)")
		lines := func(flags string) []string {
			result := s.run("jobs list -json -limit 0 " + flags)
			require.Zero(t, result.code, result.errs)
			return slices.Sorted(strings.Lines(result.out))
		}
		for _, flags := range []string{"", "-state completed,dead", "-state succeeded", "-queue t-*", "-queue * -queue t-b-dlq", "-queue t-a -queue other", "-queue t-* -state completed"} {
			listed := lines(flags)
			require.NotEmpty(t, listed, flags)
			assert.Equal(t, listed, lines(flags+" -type email"), flags)
		}
		assert.Equal(t, exitUsage, s.run("jobs list -type email -after @x").code)
	})
}

func TestJobsList_SearchComparesGroupsInTheirCollation(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.exec("CREATE TABLE tasks (id INTEGER PRIMARY KEY, queue TEXT COLLATE NOCASE, payload BLOB, headers TEXT, " +
		"msg_key TEXT, attempt INTEGER DEFAULT 1, retry_after INTEGER, locked_until INTEGER, cause TEXT, created_at INTEGER)")
	s.exec("INSERT INTO tasks (queue, payload) VALUES ('orders', 'wanted'), ('ORDERS', 'wanted'), ('emails', 'other'), ('sms', 'wanted')")
	assert.Len(t, s.origins("-table tasks jobs list -text wanted"), 3)
	assert.Len(t, s.origins("-table tasks jobs list -text wanted -queue orders -queue emails"), 2)
}

func TestJobsList_PrintsMatchesWhileItSearches(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.enqueue(s.orders, 1, settle.Message{Key: "ann", Body: []byte("oldest")})
	s.enqueue(s.orders, 1100, settle.Message{To: "emails"})
	s.enqueue(s.orders, 1, settle.Message{Key: "ann", Body: []byte("newest")})
	run := func(isTerminal bool, flags ...string) string {
		var screen bytes.Buffer
		sh := &shell{out: &screen, errs: &screen, showProgress: isTerminal, searchStep: 1} // each step is one read
		require.Zero(t, sh.run(t.Context(), append([]string{"settle", "-url", s.url, "jobs", "list", "-key", "ann"}, flags...)), screen.String())
		return screen.String()
	}
	const progress = `searched 1024 rows\r\x1b\[K`
	assert.Regexp(t, `(?s)newest.*`+progress+`.*oldest`, run(true, "-json"))
	text := run(true)
	assert.Regexp(t, `(?s)newest\n`+progress+`orders .*oldest`, text)
	assert.Equal(t, 1, strings.Count(text, "STATE"))
	assert.Equal(t, 1, strings.Count(text, "CREATE INDEX"))
	assert.NotContains(t, run(false), "searched")
}

func TestJobsList_HasNoTimeoutByDefault(t *testing.T) {
	t.Parallel()
	root := (&shell{out: io.Discard, errs: io.Discard}).commands()
	pages := paging{timeout: -1}
	root.Command("jobs").Command("list").Action = func(_ context.Context, cmd *cli.Command) (err error) {
		pages, err = pagingOf(cmd)
		return err
	}
	require.NoError(t, root.Run(t.Context(), []string{"settle", "jobs", "list"}))
	assert.Zero(t, pages.timeout)
}

func TestJobsList_SearchOfSomeQueuesListsTheNewestFirst(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		for _, queue := range []string{"t-a", "t-b", "other", "t-a", "another", "more"} {
			s.enqueue(s.orders, 1, settle.Message{To: queue, Body: []byte("wanted")})
		}
		assert.Equal(t, []string{"t-a", "t-b", "t-a"}, s.origins("jobs list -text wanted -queue t-*"))
	})
}

func TestJobsList_SearchReadsTheTableOnce(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachLargeTable(t, func(t *testing.T, l *largeTable) {
		const rows, queues = 22_000, 20 // more rows than a search lists by index
		l.add("orders", sqlq.JobCompleted, rows/2)
		for range 2 {
			sqltest.Exec(t, l.db, fmt.Sprintf("INSERT INTO jobs (queue, payload, processed_at) "+ // the queues share each page
				"SELECT CONCAT('q', id %% %d), payload, processed_at FROM jobs WHERE queue = 'orders' ORDER BY id", queues))
		}
		l.add("small", sqlq.JobReady, 300)
		l.add("tiny", sqlq.JobCompleted, 300)
		for _, queue := range []string{"orders", "q1", "q7", "small", "tiny"} {
			id := sqltest.One[int](t, l.db, "SELECT MIN(id) FROM jobs WHERE queue = '"+queue+"'")
			sqltest.Exec(t, l.db, fmt.Sprintf(`UPDATE jobs SET payload = '{"Order":10444}' WHERE id = %d`, id))
		}
		l.analyze()
		var tenants []string
		for i := range queues {
			tenants = append(tenants, fmt.Sprint("q", i))
		}
		// search returns the queues of the matches.
		search := func(filter sqlq.JobFilter, isPart bool, limit int, names ...string) (found []string) {
			var all []*jobQueue
			for _, name := range names {
				all = append(all, &jobQueue{Browser: l.orders.WithQueue(name), name: name, scan: tableScan{l.orders.TableJobs(), isPart}})
			}
			sel := selection{given: map[string]string{"argument": filter.Argument, "text": filter.Text}}
			sel.JobFilter = filter
			for pages, more := (paging{limit: limit}), true; more; more = pages.after != "" {
				var err error
				pages.after, err = new(shell).listJobs(t.Context(), all, sel, pages, func() {}, func(q *jobQueue, _ *sqlq.Job) error {
					found = append(found, q.name)
					return nil
				})
				require.NoError(t, err)
			}
			return found
		}
		plain := reads.During(t, l.db, func() { sqltest.One[int](t, l.db, "SELECT COUNT(*) FROM jobs WHERE payload LIKE '%10444%'") })
		check := func(name string, most int64, read func()) {
			n := reads.During(t, l.db, read)
			t.Logf("%s: %.2f scans", name, float64(n)/float64(plain))
			assert.Less(t, n, most, name)
		}
		ofPart := 6*plain + rows // it counts the rows first, and finds the end of each window
		byArgument, byText := sqlq.JobFilter{Argument: "Order=10444"}, sqlq.JobFilter{Text: "10444"}
		for name, filter := range map[string]sqlq.JobFilter{"argument": byArgument, "text": byText} {
			check("all queues by "+name, 3*plain, func() {
				assert.Equal(t, []string{"tiny", "small", "q7", "q1", "orders"}, search(filter, false, 0, append(tenants, "orders", "small", "tiny")...))
			})
			check("large queues by "+name, ofPart, func() { assert.Equal(t, []string{"q7", "q1"}, search(filter, true, 0, tenants...)) })
			assert.Equal(t, []string{"tiny", "small"}, search(filter, true, 1, "small", "tiny"), "in pages")
			check("small queues by "+name, plain/2, func() { assert.Len(t, search(filter, true, 0, "small", "tiny"), 2) })
		}
		check("the Search page", ofPart, func() {
			assert.Equal(t, 5, strings.Count(l.get("?view=search&argument=Order%3D10444"), `<section class="panel"`))
		})
	})
}

func TestJobsList_ReadsRecordsWithTheirPage(t *testing.T) {
	t.Parallel()
	db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	sent := sqltest.CountStatements(db.Database())
	table := sqlq.Jobs("jobs", "orders")
	orders := sqltest.Create(t, db.Database(), table)
	const n = 500
	require.NoError(t, orders.Publish(t.Context(), make([]settle.Message, n)...))
	sqltest.Exec(t, db.Database(), `UPDATE jobs SET result = '"paid"'`)
	var out bytes.Buffer
	s := &shell{json: true, out: &out}
	queues := []*jobQueue{{Browser: orders, sqlBackend: &sqlBackend{table: table}, name: "orders"}}
	assert.Less(t, sent.During(func() {
		_, err := s.listJobs(t.Context(), queues, selection{}, paging{records: true}, func() {}, func(q *jobQueue, job *sqlq.Job) error {
			return s.printListed(t.Context(), q, job, "")
		})
		require.NoError(t, err)
	}), n/5)
	assert.Equal(t, n, strings.Count(out.String(), `"result":"paid"`))
}
