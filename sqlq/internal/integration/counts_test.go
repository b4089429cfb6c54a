package integration_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// addJobs adds n ready jobs, n completed jobs and n dead letters to the queue "main" of the table jobs.
func addJobs(t *testing.T, q *engine.Queue, n int) {
	db := q.Database()
	require.NoError(t, q.WithQueue("new").(*engine.Queue).Publish(t.Context(), make([]settle.Message, n)...))
	const insert = "INSERT INTO jobs (queue, attempt, final_state, processed_at, payload, retry_after) SELECT %s, payload, retry_after FROM jobs WHERE queue = 'new'"
	sqltest.Exec(t, db, fmt.Sprintf(insert, "'main', 1, NULL, NULL"))
	sqltest.Exec(t, db, fmt.Sprintf(insert, "'main', 2, 'succeeded', retry_after"))
	sqltest.Exec(t, db, fmt.Sprintf(insert, "'main.dead', 2, NULL, NULL"))
	sqltest.Exec(t, db, "DELETE FROM jobs WHERE queue = 'new'")
}

// counts returns the ready and dead jobs by Depth, and the ready, succeeded and dead jobs by CountJobs.
func counts(t *testing.T, ctx context.Context, q *engine.Queue) []int {
	t.Helper()
	depth, err := q.Depth(ctx, "main.dead")
	require.NoError(t, err)
	all, err := q.CountJobs(ctx, "main.dead")
	require.NoError(t, err)
	of := make(map[sqlq.JobState]sqlq.JobCount)
	for _, c := range all {
		of[c.State] = c
	}
	return []int{*depth.Ready, *depth.Dead, of[sqlq.JobReady].N, of[sqlq.JobCompleted].Succeeded, of[sqlq.JobDead].N}
}

// The clock is fake, so no count expires on a slow machine.
func TestCachedCounts_ReadNoMoreOfALargerTable(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			measure := func(n int) (current, cached int64) {
				url := sqltest.NewDatabase(t, kind)
				synctest.Test(t, func(t *testing.T) {
					db := reads.Open(t, kind, url)
					q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
					reads.DisableAutovacuum(t, db, "jobs")
					addJobs(t, q, n)
					ctx, _ := countcache.Allow(t.Context())
					want := []int{n, n, n, n, n}
					assert.Equal(t, want, counts(t, ctx, q))
					current = reads.During(t, db, func() { counts(t, t.Context(), q) })
					cached = reads.During(t, db, func() { assert.Equal(t, want, counts(t, ctx, q)) })
				})
				t.Logf("%d rows per state: %d reads, and %d with the cache", n, current, cached)
				return current, cached
			}
			smallCurrent, smallCached := measure(1500)
			largeCurrent, largeCached := measure(6000)
			assert.Greater(t, largeCurrent, 2*smallCurrent)
			assert.Less(t, largeCached, smallCached*5/4)
		})
	}
}

func TestCachedCounts_AreCurrentWithoutPermissionAndAfterAnOperatorsChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, sqltest.SQLite)
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		addJobs(t, q, 1100)
		ctx, usage := countcache.Allow(t.Context())
		began := time.Now()
		counts(t, ctx, q)
		counted := time.Now()
		addJobs(t, q, 100)
		assert.Equal(t, []int{1200, 1200, 1200, 1200, 1200}, counts(t, t.Context(), q))
		assert.Equal(t, []int{1100, 1100, 1100, 1100, 1100}, counts(t, ctx, engine.NewQueue(db, q.Table())))
		assert.WithinRange(t, usage.Oldest(), began, counted)

		first := func(state sqlq.JobState) []string {
			page, err := q.Jobs(ctx, sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: state, DeadLetter: "main.dead"}, Limit: 1})
			require.NoError(t, err)
			return []string{page.Jobs[0].ID}
		}
		changed := func(_ any, err error) {
			t.Helper()
			require.NoError(t, err)
			assert.Equal(t, counts(t, t.Context(), q), counts(t, ctx, q))
		}
		dead := q.DeadLetters("main.dead")
		changed(deadletter.Redrive(ctx, dead, deadletter.Filter{IDs: first(sqlq.JobDead)}, deadletter.Options{}))
		changed(deadletter.Delete(ctx, dead, deadletter.Filter{IDs: first(sqlq.JobDead)}, deadletter.Options{}))
		changed(q.ChangeJobs(ctx, first(sqlq.JobCompleted), sqlq.JobChange{Action: sqlq.JobRunAgain}))
		changed(q.ChangeJobs(ctx, first(sqlq.JobReady), sqlq.JobChange{Action: sqlq.JobCancel}))
		sqltest.Exec(t, db, "UPDATE jobs SET processed_at = 1 WHERE id = (SELECT min(id) FROM jobs WHERE final_state = 'succeeded')")
		changed(q.Purge(ctx, time.Hour))
		assert.Equal(t, []int{1201, 1198, 1201, 1199, 1198}, counts(t, ctx, q))

		db.SessionsVary = true
		addJobs(t, q, 1)
		assert.Equal(t, []int{1202, 1199, 1202, 1200, 1199}, counts(t, ctx, q), "tenants share no counts")
	})
}
