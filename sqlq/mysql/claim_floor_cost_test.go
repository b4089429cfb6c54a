package mysql

import (
	"database/sql"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// claimsAfterEachPriority gives a consumer as many floors as it keeps. It returns its next claim, and its first.
func claimsAfterEachPriority(t *testing.T, dsn string, direct *DB) (fromCursor, fromStart *engine.Step) {
	insertPriorities(t, direct, schema.MaxLevels, schema.MaxLevels)
	insertPriorities(t, direct, 10, 1)
	claims := new(claimRecorder)
	onFakeClock(t, dsn, func(t *testing.T, db *DB) { // no full scan becomes due
		c := sqltest.Open(t, db.Queue(sqlq.Jobs("jobs", "main")), settle.Registration{})
		claims.DB = db.db.DB
		db.db.DB = claims
		sqltest.Drain(t, c, schema.MaxLevels+1)
	})
	return claims.fromCursor.Load(), claims.fromStart.Load()
}

// rangesPlanned returns how many index ranges MySQL builds for a claim. Each costs a descent of the index.
func rangesPlanned(t *testing.T, db *DB, claim *engine.Step) (ranges int) {
	texts, err := inline(claim.SQL, claim.Args)
	require.NoError(t, err)
	tx, err := db.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	require.NoError(t, err)
	defer tx.Rollback()
	_, err = tx.Exec("SET optimizer_trace = 'enabled=on', optimizer_trace_max_mem_size = 16000000")
	require.NoError(t, err)
	_, err = tx.Exec(texts[0])
	require.NoError(t, err)
	var listed string
	require.NoError(t, tx.QueryRow("SELECT JSON_EXTRACT(TRACE, '$**.range_scan_alternatives[*].ranges[*]') FROM information_schema.OPTIMIZER_TRACE").Scan(&listed))
	return strings.Count(listed, "queue = ")
}

// insertPriorities adds jobs with the same due time, whose priorities cycle through the given number of values.
func insertPriorities(t *testing.T, db *DB, rows, priorities int) {
	insertRows(t, db, rows, "queue, payload, retry_after, priority", fmt.Sprintf("'main', '', '1999-01-01', 10 * (n.i MOD %d)", priorities))
}

func TestClaim_PlansEachFloorOnce(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	dsn := sqltest.NewDatabaseOn(t, sqltest.MySQL, services.MySQL)
	db := openDSN(t, dsn, Options{})
	newQueue(t, db, sqlq.Jobs("jobs", "main"))

	fromCursor, _ := claimsAfterEachPriority(t, dsn, db)
	ranges := rangesPlanned(t, db, fromCursor)
	assert.GreaterOrEqual(t, ranges, schema.MaxLevels)
	assert.LessOrEqual(t, ranges, 3*schema.MaxLevels+1, "two for each floor, and those of the other priorities")
}

func TestClaim_SkipsTheRetainedJobsOfEveryPriority(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	dsn := sqltest.NewDatabaseOn(t, sqltest.MySQL, services.MySQL)
	db := openDSN(t, dsn, Options{})
	newQueue(t, db, sqlq.Jobs("jobs", "main"))
	insertPriorities(t, db, 64_000, schema.MaxLevels)
	snapshot, err := db.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
	require.NoError(t, err)
	defer snapshot.Rollback()
	require.NoError(t, snapshot.QueryRow("SELECT MAX(id) FROM jobs").Scan(new(int)))
	sqltest.Exec(t, &db.db, "UPDATE jobs SET processed_at = UTC_TIMESTAMP(6)")

	fromCursor, fromStart := claimsAfterEachPriority(t, dsn, db)
	assert.Less(t, pagesVisited(t, services.MySQL, db, fromCursor), pagesVisited(t, services.MySQL, db, fromStart)/2)
}
