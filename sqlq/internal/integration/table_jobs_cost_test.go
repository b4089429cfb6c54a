package integration_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admin"
)

// addRows inserts n rows into a group. columns and values describe their state.
func addRows(t *testing.T, db *engine.Database, group string, n int, columns, values string) {
	payload := strings.Repeat("1", 120) // SQLite's table then has the same depth from 15,000 rows on
	sqltest.Exec(t, db, fmt.Sprintf("INSERT INTO jobs (queue, payload, %s) WITH RECURSIVE d (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM d WHERE i < 99) "+
		"SELECT '%s', '%[5]s', %[3]s FROM (SELECT 10000 * a.i + 100 * b.i + c.i AS n FROM d AS a, d AS b, d AS c WHERE a.i <= %[4]d / 10000) AS x WHERE n < %[4]d ORDER BY n",
		columns, group, values, n, payload))
}

// longAgo is like inHours for a time before the start of the fake clock.
func longAgo(db *engine.Database, hours string) string { return inHours(db, hours+" - 200000") }

// eachCappedTable runs a test on a table of every database, with a cap of 1,500 rows. The clock is fake, so
// no time limit applies.
func eachCappedTable(t *testing.T, test func(*testing.T, *engine.Database, action.Reader)) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			url := sqltest.NewDatabase(t, kind)
			synctest.Test(t, func(t *testing.T) {
				db := reads.Open(t, kind, url)
				table := sqltest.Create(t, db, sqlq.Jobs("jobs", "a")).TableJobs().(admin.TableJobs)
				table.MaxRows = 1500
				reads.DisableAutovacuum(t, db, "jobs")
				test(t, db, table)
			})
		})
	}
}

func TestTableJobs_SearchesAKeyInItsIndex(t *testing.T) {
	eachCappedTable(t, func(t *testing.T, db *engine.Database, table action.Reader) {
		sqltest.Exec(t, db, "CREATE INDEX any_name ON jobs (msg_key)")
		addRows(t, db, "a", 20_000, "msg_key, retry_after", "concat('k', n), "+longAgo(db, "n / 100"))
		list := func(key string, want int) int64 {
			return reads.During(t, db, func() {
				page, err := table.Page(t.Context(), action.Filter{JobFilter: sqlq.JobFilter{State: sqlq.JobReady, Key: key}}, "", 1, 1)
				require.NoError(t, err)
				assert.Len(t, page.Jobs, want, key)
			})
		}
		list("k7", 1) // reads the table's columns
		assert.Less(t, list("absent", 0), list("", 1)+100)
	})
}

func TestTableJobs_ReadsNoMoreOfALargerTable(t *testing.T) {
	eachCappedTable(t, func(t *testing.T, db *engine.Database, table action.Reader) {
		past := longAgo(db, "n / 100")
		later := inHours(db, future)
		addRows(t, db, "a", 8, "attempt, retry_after, locked_until", "2, "+past+", "+later)
		addRows(t, db, "b", 3, "attempt, retry_after", "2, "+later)
		filters := make(map[string]action.Filter)
		for _, state := range sqlq.JobStates() {
			filters[string(state)] = inState(state)
		}
		recent := inState(sqlq.JobCompleted)
		recent.Since = time.Now().Add(-time.Hour)
		filters["recent"] = recent
		want := map[string]int{"ready": 50, "scheduled": 50, "retrying": 3, "running": 8, "completed": 50, "dead": 50}

		grow := func(n int) map[string]int64 {
			addRows(t, db, "a.dead", n, "attempt, final_state, retry_after", "2, 'dead', "+past)
			addRows(t, db, "finished", n, "processed_at", past)
			addRows(t, db, "a", n, "processed_at", past)
			addRows(t, db, "c", n, "retry_after", later)
			addRows(t, db, "a", n, "retry_after", longAgo(db, "1000 + n / 100"))
			analyze := "ANALYZE jobs"
			if db.Dialect.Name() == sqltest.MySQL {
				analyze = "ANALYZE TABLE jobs"
			}
			sqltest.Exec(t, db, analyze)
			read := make(map[string]int64)
			for name, f := range filters {
				list := func() {
					page, err := table.Page(t.Context(), f, "", 50, 1)
					require.NoError(t, err)
					assert.Len(t, page.Jobs, want[name], name)
					assert.True(t, page.Counts[0].AtLeast, "the total of the backlog is marked")
				}
				list() // reads the table's columns
				read[name] = reads.During(t, db, list)
			}
			return read
		}
		small := grow(3000)
		for name, large := range grow(27_000) {
			t.Logf("%s: %d reads, and %d of ten times the rows", name, small[name], large)
			assert.LessOrEqual(t, large, small[name]*3/2, name) // the indexes are deeper
		}
	})
}

func TestTableJobs_ContinuesAListThatStoppedEarly(t *testing.T) {
	eachCappedTable(t, func(t *testing.T, db *engine.Database, table action.Reader) {
		addRows(t, db, "a", 3, "attempt, retry_after", "2, "+inHours(db, future)) // behind the backlog in both indexes
		addRows(t, db, "a", 2, "attempt, retry_after, locked_until", "2, "+longAgo(db, "0")+", "+inHours(db, future))
		addRows(t, db, "a", 4000, "retry_after", longAgo(db, "1"))
		ids := func(page action.Page) (all []string) {
			for _, job := range page.Jobs {
				all = append(all, job.ID)
			}
			return all
		}
		for state, want := range map[sqlq.JobState][2]int{sqlq.JobRetrying: {0, 3}, sqlq.JobRunning: {2, 2}} {
			first, err := table.Page(t.Context(), inState(state), "", 50, 1)
			require.NoError(t, err)
			assert.True(t, first.Stopped)
			assert.Equal(t, 1500, first.Scanned)
			assert.Len(t, first.Jobs, want[0], state)
			rest, err := table.Page(t.Context(), inState(state), first.Next, 50, 1)
			require.NoError(t, err)
			assert.Len(t, rest.Jobs, want[1], state)
			assert.Empty(t, rest.Next)
			parts, _, err := table.Select(t.Context(), inState(state))
			require.NoError(t, err)
			require.Len(t, parts, 1)
			slices.Reverse(parts[0].IDs)
			assert.Equal(t, parts[0].IDs, ids(rest))
		}
	})
}
