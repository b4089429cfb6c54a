package integration_test

import (
	"context"
	"database/sql"
	"fmt"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// runRetention runs rounds of retention with an age of a day, and calls after at the end of each.
func runRetention(t *testing.T, q *engine.Queue, rounds int, after func(round int)) {
	const day = 24 * time.Hour
	service := q.Retention(sqlq.Retention{KeepProcessed: day, KeepDead: day, DeadLetter: "main.dead", Every: time.Millisecond, Logger: sqltest.Quiet})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	round := 0 // the service also reports its start
	require.NoError(t, service.Serve(ctx, func(err error) {
		require.NoError(t, err)
		if round > 0 {
			after(round)
		}
		if round == rounds {
			cancel()
		}
		round++
	}))
}

// ageJobs moves the times of all jobs to distinct seconds three days ago.
func ageJobs(t *testing.T, db *engine.Database) {
	old := db.Dialect.Later(schema.Column{Type: "timestamp with time zone", Digits: 6}, "(id * 1000000 + :ago)")
	for _, column := range []string{"retry_after", "processed_at"} {
		text := fmt.Sprintf("UPDATE jobs SET %s = %s WHERE %[1]s IS NOT NULL", column, old)
		text, args, err := schema.Bind(db.Dialect, text, schema.Args{"now": time.Now().UnixMicro(), "ago": -(72 * time.Hour).Microseconds()})
		require.NoError(t, err)
		sqltest.Exec(t, db, text, args...)
	}
}

func TestRetention_DoesNotRereadRowsThatAnOldSnapshotKeeps(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	measure := func(n int) (first, later int64) {
		url := sqltest.NewDatabase(t, sqltest.Postgres)
		db := reads.Open(t, sqltest.Postgres, url)
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		reads.DisableAutovacuum(t, db, "jobs")
		addJobs(t, q, n)
		ageJobs(t, db)
		// Discard the old row versions. Their cost depends on the transactions of all other databases.
		sqltest.Exec(t, db, "CREATE TEMPORARY TABLE aged AS SELECT * FROM jobs")
		sqltest.Exec(t, db, "TRUNCATE jobs")
		sqltest.Exec(t, db, "INSERT INTO jobs OVERRIDING SYSTEM VALUE SELECT * FROM aged ORDER BY id")

		other, err := sql.Open("pgx", url)
		require.NoError(t, err)
		defer other.Close()
		snapshot, err := other.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
		require.NoError(t, err)
		defer snapshot.Rollback()
		require.NoError(t, snapshot.QueryRow("SELECT 1").Scan(new(int)))

		totals := []int64{reads.Total(t, db)}
		runRetention(t, q, 11, func(int) { totals = append(totals, reads.Total(t, db)) })
		assert.Equal(t, n, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"))
		first = totals[1] - totals[0]
		later = totals[11] - totals[1]
		t.Logf("%d rows: %d pages in the first round, and %d in the next ten", 2*n, first, later)
		return first, later
	}
	smallFirst, smallLater := measure(1000)
	largeFirst, largeLater := measure(8000)
	assert.Less(t, largeFirst, 8*smallFirst*5/4)
	assert.LessOrEqual(t, largeLater, 2*smallLater)
}

func TestRetention_ReturnsToRowsBehindItsPosition(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		addJobs(t, q, 2)
		sqltest.Exec(t, db, "UPDATE jobs SET priority = id")
		var left []int
		runRetention(t, q, 61, func(round int) {
			if round == 1 {
				ageJobs(t, db)
			}
			left = append(left, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"))
		})
		assert.Equal(t, []int{6, 2}, left[59:])
	})
}
