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
	"github.com/settlemq/settle/internal/action"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
	"github.com/settlemq/settle/sqlq"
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
		for _, flags := range []string{"", "-state completed,dead", "-state succeeded", "-queue t-*", "-queue * -queue t-b-dlq"} {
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
	s.exec("INSERT INTO tasks (queue, payload) VALUES ('orders', 'wanted'), ('ORDERS', 'wanted')")
	assert.Len(t, s.origins("-table tasks jobs list -text wanted"), 2)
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

func TestJobsList_SearchReadsTheTableOnce(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachLargeTable(t, func(t *testing.T, l *largeTable) {
		const rows, queues = 12_000, 20
		l.add("orders", sqlq.JobCompleted, rows)
		sqltest.Exec(t, l.db, fmt.Sprintf("INSERT INTO jobs (queue, payload, processed_at) "+ // the queues share each page
			"SELECT CONCAT('q', id %% %d), payload, processed_at FROM jobs ORDER BY id", queues))
		sqltest.Exec(t, l.db, `UPDATE jobs SET payload = '{"Order":10444}' WHERE id = 7`)
		l.analyze()
		search := func(whole action.Reader, argument string) (found int) {
			all := []*jobQueue{{Browser: l.orders, name: "orders", wholeTable: whole}}
			for i := range queues {
				name := fmt.Sprint("q", i)
				all = append(all, &jobQueue{Browser: l.orders.WithQueue(name), name: name, wholeTable: whole})
			}
			sel := selection{given: map[string]string{"argument": argument}}
			sel.Argument = argument
			_, err := new(shell).listJobs(t.Context(), all, sel, paging{}, func() {}, func(*jobQueue, *sqlq.Job) error {
				found++
				return nil
			})
			require.NoError(t, err)
			return found
		}
		plain := reads.During(t, l.db, func() { sqltest.One[int](t, l.db, "SELECT COUNT(*) FROM jobs WHERE payload LIKE '%10444%'") })
		once := reads.During(t, l.db, func() { assert.Equal(t, 1, search(l.orders.TableJobs(), "Order=10444")) })
		byQueue := reads.During(t, l.db, func() { assert.Equal(t, 1, search(nil, "Order=10444")) })
		t.Logf("plain %d, once %d, by queue %d", plain, once, byQueue)
		assert.Less(t, once, 3*plain)
	})
}
