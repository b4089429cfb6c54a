package postgres

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// The server plans a prepared statement five times before it considers a generic plan.
func TestSharedPoll_UsesGenericPlan(t *testing.T) {
	for name, table := range map[string]sqlq.Table{"Jobs": sqlq.Jobs("jobs", "main"), "Standard": sqlq.Standard("jobs", "main")} {
		t.Run(name, func(t *testing.T) {
			if name == "Standard" {
				services.Extended(t)
			}
			t.Parallel()
			db := fresh(t, Options{})
			q := newQueue(t, db, table)
			fill(t, db, table, 500)
			sqltest.Exec(t, &db.db, "ANALYZE jobs")
			text, err := q.SQL(t.Context(), settle.Options{})
			require.NoError(t, err)
			conn, err := db.db.DB.(*pool).p.Acquire(t.Context())
			require.NoError(t, err)
			defer conn.Release()
			query, args := sqltest.Statement(t, text, "due in which groups", map[string]any{"groups": `["idle", "main"]`, "delay": int64(1e6)})
			for range 10 {
				_, err := conn.Exec(t.Context(), query, args...)
				require.NoError(t, err)
			}
			var plans int
			require.NoError(t, conn.QueryRow(t.Context(), "SELECT custom_plans FROM pg_prepared_statements WHERE statement = $1", query).Scan(&plans))
			assert.Equal(t, 5, plans)
		})
	}
}

// Without the planner settings, the plan for an empty table would scan the table.
func TestPoll_KeepsGoodPlanOnWrappedPool(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := fresh(t, Options{})
	table := newQueue(t, db, sqlq.Jobs("jobs", "main")).Table()
	sqltest.Exec(t, &db.db, "ALTER TABLE jobs SET (autovacuum_enabled = off)")
	sqltest.Exec(t, &db.db, "VACUUM ANALYZE jobs")
	theirs, pages := metered(t, db.Pool().Config().ConnString())
	text, err := theirs.Queue(table).SQL(t.Context(), settle.Options{})
	require.NoError(t, err)
	query, args := sqltest.Statement(t, text, "due in which groups", map[string]any{"groups": `["main"]`, "delay": int64(1e6)})
	poll := func() (read int64) {
		before := pages.Load()
		found, err := theirs.db.DB.Query(hook.SQLPoll(t.Context()), query, args...)
		require.NoError(t, err)
		assert.False(t, found.Next())
		require.NoError(t, found.Close())
		return pages.Load() - before
	}
	for range 10 {
		poll()
	}
	sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, retry_after) SELECT 'main', 'x', now() + interval '1 day' FROM generate_series(1, 10000)")
	assert.Less(t, poll(), int64(30))
	for _, conn := range theirs.Pool().AcquireAllIdle(t.Context()) {
		var setting string
		assert.NoError(t, conn.QueryRow(t.Context(), "SHOW enable_seqscan").Scan(&setting))
		assert.Equal(t, "on", setting, "the application's session")
		conn.Release()
	}
}

func TestPoll_LeavesPoolerSessionsUnchanged(t *testing.T) {
	db, _ := behindPooler(t, false, sqlq.Lease{})
	const setting = "SELECT current_setting('enable_seqscan')"
	var during string
	_, err := driver.QueryOne(hook.SQLPoll(t.Context()), db.db.DB, setting, nil, &during)
	require.NoError(t, err)
	assert.Equal(t, "off", during)
	assert.Equal(t, "on", sqltest.One[string](t, &db.db, setting))
}
