package sqlite

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// insertBacklog inserts n rows into jobs, each due earlier than the one before.
func insertBacklog(t *testing.T, db *DB, n int) {
	t.Helper()
	sqltest.Exec(t, &db.db, "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1) "+
		"INSERT INTO jobs (queue, payload, retry_after) SELECT 'main', zeroblob(200), 1000000 - i FROM n", n)
}

// ackBatches acks enough rows to make the consumer check the table's statistics.
func ackBatches(t *testing.T, c settle.Consumer) {
	t.Helper()
	for range 2 {
		require.NoError(t, errors.Join(sqltest.SettleAll(c, settle.Verdict{Action: settle.ActionAck}, sqltest.Receive(t, c, 64)...)...))
	}
}

// Statistics from when the table was small cause full scans of a backlog. The consumer refreshes
// them, and other connections benefit too.
func TestStatistics_AreRefreshedForBacklog(t *testing.T) {
	services.Extended(t)
	db := openFile(t, Options{})
	q := newQueue(t, db, leased(time.Minute))
	insertBacklog(t, db, 3)
	sqltest.Exec(t, &db.db, "ANALYZE; CREATE TABLE later (a)") // the schema change makes all connections load the statistics
	insertBacklog(t, db, 5000)
	all, err := q.SQL(t.Context(), settle.Options{})
	require.NoError(t, err)
	query, values := sqltest.Statement(t, all, "claim", map[string]any{"now": time.Now().UnixMicro(), "lease": int64(60e6), "group": "main", "limit": 2})
	other, err := db.SQL().Conn(t.Context())
	require.NoError(t, err)
	defer other.Close()
	claim := func() {
		_, err := other.ExecContext(t.Context(), query, values...)
		require.NoError(t, err)
	}
	require.Greater(t, pages(t, other, claim), 250, "stale statistics must cause a full scan")
	ackBatches(t, sqltest.Open(t, q, settle.Registration{Workers: 64}))
	assert.Less(t, pages(t, other, claim), 50)
}

func TestATableWithoutStatisticsGetsNone(t *testing.T) {
	services.Extended(t)
	for name, change := range map[string]string{
		"as recommended": "SELECT 1",
		"no index serves its ids": "DROP INDEX jobs_claim; ALTER TABLE jobs RENAME TO old; CREATE TABLE jobs AS SELECT * FROM old; " +
			"CREATE UNIQUE INDEX ids ON jobs (id COLLATE NOCASE); CREATE INDEX jobs_claim ON jobs (queue, retry_after, id)",
	} {
		db := openFile(t, Options{})
		q := newQueue(t, db, leased(time.Minute))
		insertBacklog(t, db, 2*manyRows)
		sqltest.Exec(t, &db.db, change)
		ackBatches(t, sqltest.Open(t, q, settle.Registration{Workers: 64}))
		n, err := queryString(t.Context(), db.db.DB, "SELECT count(*) FROM sqlite_schema WHERE name = 'sqlite_stat1'")
		require.NoError(t, err)
		assert.Equal(t, "0", n, name)
	}
}

// The statistics show a single priority, which makes the index look useless. Rows are still claimed
// by due time.
func TestRowsOfAPriorityKeepTheirOrderAfterAnAnalysis(t *testing.T) {
	services.Extended(t)
	for _, rows := range []int{1, 2, 5, 200} {
		db := openFile(t, Options{})
		table := leased(time.Minute)
		table.Priority = "priority"
		q := newQueue(t, db, table)
		insertBacklog(t, db, rows)
		sqltest.Exec(t, &db.db, "ANALYZE; CREATE TABLE later (a)")
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (id, queue, payload, retry_after) VALUES (999, 'main', '', 1)")
		c := sqltest.Open(t, q, settle.Registration{})
		assert.Equal(t, "999", sqltest.Receive(t, c, 1)[0].ID, "the one that is due the longest, with %d rows analyzed", rows)
	}
}

// Stale statistics that appear while a consumer is running are refreshed too.
func TestStatisticsThatComeLaterAreRenewed(t *testing.T) {
	services.Extended(t)
	db := openFile(t, Options{})
	c := sqltest.Open(t, newQueue(t, db, leased(time.Minute)), settle.Registration{Workers: 64})
	insertBacklog(t, db, 130)
	ackBatches(t, c)
	sqltest.Exec(t, &db.db, "ANALYZE")
	insertBacklog(t, db, 3000)
	for deadline := time.Now().Add(sqltest.Deadline); ; {
		insertBacklog(t, db, 128)
		ackBatches(t, c)
		known, err := queryString(t.Context(), db.db.DB, "SELECT max(CAST(stat AS INTEGER)) FROM sqlite_stat1 WHERE tbl = 'jobs'")
		require.NoError(t, err)
		if known != "2" {
			return
		}
		require.True(t, time.Now().Before(deadline), "the table is not analyzed")
	}
}
