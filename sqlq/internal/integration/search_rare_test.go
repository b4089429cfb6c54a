package integration_test

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// followPages returns the ids on all pages of a list, and the rows that were scanned.
func followPages(t *testing.T, q sqlq.Browser, query sqlq.JobQuery) (ids []string, scanned int) {
	t.Helper()
	for range 10_000 {
		page, err := q.Jobs(t.Context(), query)
		require.NoError(t, err, "%+v", query)
		for _, job := range page.Jobs {
			ids = append(ids, job.ID)
		}
		scanned += page.Scanned
		query.After = page.Next
		if page.Next == "" {
			return ids, scanned
		}
	}
	t.Fatalf("the list has no end: %+v", query)
	return nil, 0
}

// inHours returns an expression for a time relative to the start of 2020.
func inHours(db *engine.Database, hours string) string {
	switch db.Dialect.Name() {
	case sqltest.SQLite:
		return "(1577836800 + (" + hours + ") * 3600) * 1000000"
	case sqltest.Postgres:
		return "timestamptz '2020-01-01 00:00:00+00' + (" + hours + ") * interval '1 hour'"
	}
	return "TIMESTAMP '2020-01-01 00:00:00' + INTERVAL (" + hours + ") HOUR"
}

// future is an argument of inHours.
const future = "900000"

func TestJobs_FindsRunningJobsAtTheEdgesOfWindows(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		const rows = 7000
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
		require.NoError(t, q.Publish(t.Context(), slices.Repeat([]settle.Message{{}}, rows)...))
		sqltest.Exec(t, db, "UPDATE jobs SET retry_after = "+inHours(db, "CASE WHEN id < 1500 THEN 0 WHEN id < 3000 THEN id ELSE 3000 END"))
		var want []string
		for _, id := range []int{1, 1023, 1024, 1025, 1499, 1500, 3000, 5120, 5121, rows} {
			want = append(want, strconv.Itoa(id))
			sqltest.Exec(t, db, fmt.Sprintf("UPDATE jobs SET locked_until = %s WHERE id = %d", inHours(db, future), id))
		}
		query := sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobRunning}}
		first, err := q.Jobs(t.Context(), query)
		require.NoError(t, err)
		assert.True(t, first.Stopped)
		assert.LessOrEqual(t, first.Scanned, 6000)

		for _, query.Timeout = range []time.Duration{0, time.Nanosecond, time.Hour} {
			got, scanned := followPages(t, q, query)
			assert.Equal(t, want, got, query.Timeout)
			assert.Equal(t, rows, scanned, query.Timeout)
		}
		query.Limit = 1
		got, _ := followPages(t, q, query)
		assert.Equal(t, want, got)
	})
}
