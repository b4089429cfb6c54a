package integration_test

import (
	"database/sql"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

const chatQueue = "settle.signal.chat"

// tableOfJobs returns a queue of 2,000 jobs, in a table whose statistics change only with analyzeJobs.
func tableOfJobs(t *testing.T, db *engine.Database) *engine.Queue {
	q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
	reads.DisableAutovacuum(t, db, "jobs")
	if db.Dialect.Name() == sqltest.MySQL {
		sqltest.Exec(t, db, "ALTER TABLE jobs STATS_AUTO_RECALC = 0")
	}
	addRows(t, db, "main", 2000, "msg_key", "NULL")
	return q
}

func analyzeJobs(t *testing.T, db *engine.Database) {
	if db.Dialect.Name() == sqltest.MySQL {
		sqltest.Exec(t, db, "ANALYZE TABLE jobs")
	} else {
		sqltest.Exec(t, db, "ANALYZE jobs")
	}
}

// planOf returns the cells of the result of an EXPLAIN. The result has the given number of columns.
func planOf(t *testing.T, db *engine.Database, explain string, columns int, args ...any) (cells []string) {
	rows, err := db.DB.Query(t.Context(), explain, args...)
	require.NoError(t, err)
	for rows.Next() {
		dest := make([]any, columns)
		for i := range dest {
			dest[i] = new(sql.NullString)
		}
		require.NoError(t, rows.Scan(dest...))
		for _, cell := range dest {
			cells = append(cells, cell.(*sql.NullString).String)
		}
	}
	require.NoError(t, rows.Err())
	require.NoError(t, rows.Close())
	return cells
}

// signalPlans returns the plans of a statement with the parameters :key and :queue. On MySQL and MariaDB, a plan is
// the name of its index.
func signalPlans(t *testing.T, db *engine.Database, text string) (plans []string) {
	text, args, err := schema.Bind(db.Dialect, text, schema.Args{"key": "7", "queue": chatQueue})
	require.NoError(t, err)
	switch db.Dialect.Name() {
	case sqltest.SQLite:
		return []string{strings.Join(planOf(t, db, "EXPLAIN QUERY PLAN "+text, 4, args...), " ")}
	case sqltest.MySQL:
		if strings.Contains(sqltest.One[string](t, db, "SELECT VERSION()"), "MariaDB") {
			return planOf(t, db, "EXPLAIN "+text, 10, args...)[5:6]
		}
		return planOf(t, db, "EXPLAIN FORMAT=TRADITIONAL "+text, 12, args...)[6:7]
	}
	var values []string
	for _, arg := range args {
		values = append(values, fmt.Sprintf("'%s'", arg))
	}
	for _, mode := range []string{"force_generic_plan", "force_custom_plan"} {
		sqltest.Exec(t, db, "SET plan_cache_mode = "+mode)
		sqltest.Exec(t, db, "DO $$ BEGIN EXECUTE $q$PREPARE lookup AS "+text+"$q$; END $$")
		plan := planOf(t, db, "EXPLAIN EXECUTE lookup ("+strings.Join(values, ", ")+")", 1)
		plans = append(plans, mode+": "+strings.Join(plan, "\n"))
		sqltest.Exec(t, db, "DEALLOCATE lookup")
	}
	return plans
}

func TestSignalIndex_ServesTheLookupsOfOneJob(t *testing.T) {
	for _, statistics := range []string{"none", "old", "current"} {
		t.Run(statistics, func(t *testing.T) {
			eachCountedDatabase(t, func(t *testing.T, db *engine.Database) {
				q := tableOfJobs(t, db)
				require.NoError(t, db.Migrate(t.Context(), engine.SignalMigrations(q)))
				if statistics == "old" {
					analyzeJobs(t, db)
				}
				addRows(t, db, chatQueue, 3000, "msg_key", "n % 1000")
				if statistics == "current" {
					analyzeJobs(t, db)
				}
				table := schema.Table{Table: sqlq.Jobs("jobs", "main")}
				ofJob := "msg_key = :key AND " + schema.IsSignal(table.Assumed(db.Dialect), "")
				for _, text := range []string{
					"SELECT payload FROM jobs WHERE " + ofJob + " AND queue = :queue AND processed_at IS NULL ORDER BY id LIMIT 1",
					"SELECT payload FROM jobs WHERE " + ofJob + " AND queue = :queue AND processed_at IS NULL AND id > 5 ORDER BY id LIMIT 10",
					"SELECT min(id), max(id), count(*) FROM jobs WHERE " + ofJob + " AND queue = :queue",
					"UPDATE jobs SET retry_after = created_at WHERE " + ofJob + " AND processed_at IS NULL",
				} {
					for _, plan := range signalPlans(t, db, text) {
						assert.Contains(t, plan, "jobs_signals", text)
					}
				}
				const claim = "SELECT payload FROM jobs WHERE queue = :queue AND processed_at IS NULL ORDER BY priority DESC, retry_after, id LIMIT 1"
				for _, plan := range signalPlans(t, db, claim) {
					assert.NotContains(t, plan, "jobs_signals")
				}
			}, allKinds...)
		})
	}
}

// With the index, the signals of other jobs cost nothing. Without it, at least the other jobs cost nothing.
func TestDeleteJobs_FindsSignalsWithoutReadingOtherRows(t *testing.T) {
	for name, otherRows := range map[string]string{"indexed": chatQueue, "unindexed": "main"} {
		t.Run(name, func(t *testing.T) {
			eachCountedDatabase(t, func(t *testing.T, db *engine.Database) {
				q := tableOfJobs(t, db)
				if name == "indexed" {
					require.NoError(t, db.Migrate(t.Context(), engine.SignalMigrations(q)))
				}
				analyzeJobs(t, db)
				cost := func(first int) int64 {
					var ids []string
					for id := first; id < first+10; id++ {
						ids = append(ids, fmt.Sprint(id))
					}
					key := fmt.Sprintf("%d + n", first)
					addRows(t, db, chatQueue, 10, "msg_key", key)
					addRows(t, db, chatQueue+".dead", 10, "msg_key", key)
					addRows(t, db, chatQueue, 10, "msg_key, processed_at", key+", "+longAgo(db, "0"))
					defer func() {
						assert.Zero(t, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE msg_key <> 'other'"))
					}()
					return reads.During(t, db, func() {
						result, err := q.ChangeJobs(t.Context(), ids, sqlq.JobChange{Action: sqlq.JobDelete})
						require.NoError(t, err)
						require.Equal(t, 10, result.Done)
					})
				}
				cost(1) // loads the layout
				few := cost(11)
				addRows(t, db, otherRows, 20_000, "msg_key", "'other'")
				assert.LessOrEqual(t, cost(21), 2*few)
			}, allKinds...)
		})
	}
}

func TestSignalMigrations_AcceptTheIndexOfMigrate(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := engine.NewQueue(db, sqlq.Jobs("jobs", "main"))
		all, err := sqlq.Combine(q.Migrations(), engine.SignalMigrations(q))
		require.NoError(t, err)
		require.Len(t, all, len(q.Migrations())+1)
		step := all[len(all)-1]
		assert.Equal(t, "jobs_signals_index", step.Name)
		assert.Equal(t, 12700227, step.Version)

		isIndexed := func() bool {
			table := schema.Table{Table: sqlq.Jobs("jobs", "main")}
			_, valid, err := db.Dialect.IndexState(t.Context(), db.DB, &table, schema.SignalIndex(table.Assumed(db.Dialect)))
			require.NoError(t, err)
			return valid
		}
		run := func(statements []string) {
			conn, err := db.DB.Conn(t.Context())
			require.NoError(t, err)
			defer conn.Close()
			for _, text := range statements {
				_, err := conn.Exec(t.Context(), text)
				require.NoError(t, err, text)
			}
		}
		require.NoError(t, db.Migrate(t.Context(), all))
		assert.True(t, isIndexed())
		missing, err := q.Diff(t.Context())
		require.NoError(t, err)
		assert.Empty(t, missing)
		run(step.Up)
		run(step.Down)
		assert.False(t, isIndexed())
		up, _ := step.Resumable()
		run(up)
		assert.True(t, isIndexed())
	})
}

func TestSignalIndex_AcceptsATextKeyOnMySQL(t *testing.T) {
	eachCountedDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		sqltest.Exec(t, db, "ALTER TABLE jobs MODIFY msg_key TEXT")
		require.NoError(t, db.Migrate(t.Context(), engine.SignalMigrations(q)))
	}, sqltest.MySQL, sqltest.MariaDB)
}

func TestSignalIndex_KeepsSQLiteReadableWithCaseSensitiveLike(t *testing.T) {
	url := sqltest.NewDatabase(t, sqltest.SQLite)
	db := reads.Open(t, sqltest.SQLite, url)
	q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
	require.NoError(t, db.Migrate(t.Context(), engine.SignalMigrations(q)))

	other, err := sql.Open("sqlite", url)
	require.NoError(t, err)
	defer other.Close()
	_, err = other.ExecContext(t.Context(), "PRAGMA case_sensitive_like = ON; SELECT count(*) FROM jobs")
	assert.NoError(t, err)
}
