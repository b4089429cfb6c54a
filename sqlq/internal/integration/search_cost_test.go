package integration_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// growBacklog adds n ready and n completed jobs to queue a. Their keys are "k" and a number from first.
func growBacklog(t *testing.T, db *engine.Database, first, n int) {
	const digits = "(SELECT 0 AS d UNION ALL SELECT 1 UNION ALL SELECT 2 UNION ALL SELECT 3 UNION ALL SELECT 4 UNION ALL " +
		"SELECT 5 UNION ALL SELECT 6 UNION ALL SELECT 7 UNION ALL SELECT 8 UNION ALL SELECT 9)"
	numbers := "SELECT a.d + 10 * b.d + 100 * c.d + 1000 * d.d + 10000 * e.d AS n FROM X AS a, X AS b, X AS c, X AS d, X AS e"
	numbers = fmt.Sprintf("SELECT n + %d AS n FROM (%s) AS y WHERE n < %d", first, strings.ReplaceAll(numbers, "X", digits), n)
	for _, processed := range []string{"NULL", inHours(db, "n / 100")} {
		sqltest.Exec(t, db, fmt.Sprintf("INSERT INTO jobs (queue, payload, msg_key, retry_after, processed_at) SELECT 'a', '', concat('k', n), %s, %s FROM (%s) AS z ORDER BY n",
			inHours(db, "n / 100"), processed, numbers))
	}
}

// eachMeasuredDatabase runs test on a table whose reads can be counted.
func eachMeasuredDatabase(t *testing.T, test func(*testing.T, *engine.Database, *engine.Queue)) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			db := reads.Open(t, kind, sqltest.NewDatabase(t, kind))
			q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
			reads.DisableAutovacuum(t, db, "jobs")
			test(t, db, q)
		})
	}
}

func TestJobs_ReadNoMoreAsTheTableGrows(t *testing.T) {
	eachMeasuredDatabase(t, func(t *testing.T, db *engine.Database, q *engine.Queue) {
		const small, large = 7000, 70_000
		sqltest.Exec(t, db, "CREATE INDEX any_name ON jobs (msg_key)")
		require.NoError(t, q.Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: "k6500"}}))
		growBacklog(t, db, 0, small)
		sqltest.Exec(t, db, "UPDATE jobs SET locked_until = "+inHours(db, future)+" WHERE id > 1 AND id < 10")

		scanned := 0
		list := func(query sqlq.JobQuery, want int) func() {
			return func() {
				query.Limit = 50
				page, err := q.Jobs(t.Context(), query)
				require.NoError(t, err)
				scanned = page.Scanned
				assert.Len(t, page.Jobs, want, "%+v", query)
			}
		}
		calls := make(map[string]func())
		for state, want := range map[sqlq.JobState]int{sqlq.JobReady: 50, sqlq.JobRunning: 8, sqlq.JobRetrying: 0, sqlq.JobCompleted: 50} {
			calls[string(state)] = list(sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: state}}, want)
		}
		for state, want := range map[sqlq.JobState]int{sqlq.JobReady: 2, sqlq.JobRunning: 0, sqlq.JobCompleted: 1} {
			calls["key of "+string(state)] = list(sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: state, Key: "k6500"}, Timeout: time.Hour}, want)
			calls["window of "+string(state)] = list(sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: state, Type: "absent"}, Timeout: time.Nanosecond}, 0)
		}
		before := make(map[string]int64)
		for name, call := range calls {
			call() // reads the table's columns
			before[name] = reads.During(t, db, call)
			for name == "running" && scanned < 6000 { // the default timeout came before the row limit
				before[name] = reads.During(t, db, call)
			}
		}
		growBacklog(t, db, small, large-small)
		for name, call := range calls {
			after := reads.During(t, db, call)
			t.Logf("%s: %d, then %d", name, before[name], after)
			assert.LessOrEqual(t, after, 3*before[name], name) // a B-tree may gain a level
		}

		for _, state := range []sqlq.JobState{sqlq.JobRunning, sqlq.JobCompleted} {
			query := sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: state, Type: "absent"}, Timeout: time.Hour}
			whole := reads.During(t, db, list(query, 0))
			assert.Greater(t, scanned, large*9/10, state) // approximate if completion times are equal
			t.Logf("all windows of %s: %d", state, whole)
			assert.Less(t, whole, int64(4*large), "each window of %s must start where the last one ended", state)
		}
	})
}

func TestJobs_SearchAKeyWithManyJobsInWindows(t *testing.T) {
	eachMeasuredDatabase(t, func(t *testing.T, db *engine.Database, q *engine.Queue) {
		const each = 5100
		sqltest.Exec(t, db, "CREATE INDEX any_name ON jobs (msg_key)")
		growBacklog(t, db, 0, each)
		sqltest.Exec(t, db, "UPDATE jobs SET msg_key = 'tenant'")
		for _, state := range []sqlq.JobState{sqlq.JobReady, sqlq.JobCompleted} {
			ids, err := q.SelectJobs(t.Context(), sqlq.JobFilter{State: state, Key: "tenant"})
			require.NoError(t, err)
			assert.Len(t, ids, each, state)
		}
	})
}

// hookedDB calls a function before each query.
type hookedDB struct {
	engine.DB
	before func(sql string)
}

func (h hookedDB) Batch(ctx context.Context, steps []engine.Step) error {
	h.before(steps[0].SQL)
	return h.DB.Batch(ctx, steps)
}

func (h hookedDB) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	h.before(sql)
	return h.DB.Query(ctx, sql, args...)
}

func TestJobs_ListRunningJobsThatFinishDuringTheScan(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
		growBacklog(t, db, 0, 1500)
		sqltest.Exec(t, db, "UPDATE jobs SET locked_until = "+inHours(db, future)+" WHERE id <= 8")
		windows := 0
		plain := db.DB
		db.DB = hookedDB{plain, func(sql string) {
			if !strings.HasSuffix(sql, ") AS t") {
				return
			}
			if windows++; windows == 2 {
				_, err := plain.Exec(t.Context(), "DELETE FROM jobs WHERE id <= 8")
				require.NoError(t, err)
			}
		}}
		page, err := q.Jobs(t.Context(), sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobRunning}, Timeout: time.Hour})
		require.NoError(t, err)
		require.GreaterOrEqual(t, windows, 2)
		assert.Len(t, page.Jobs, 8)
		assert.Empty(t, page.Next)
	})
}
