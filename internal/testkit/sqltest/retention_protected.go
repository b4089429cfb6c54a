package sqltest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// KeepRows creates a trigger that protects the rows of a table that meet a condition on OLD. It skips
// their deletion silently, except on MySQL and MariaDB, where a trigger can only fail.
func KeepRows(t testing.TB, db *engine.Database, table, condition string) {
	t.Helper()
	trigger := fmt.Sprintf("CREATE TRIGGER keep_%s BEFORE DELETE ON %[1]s FOR EACH ROW ", table)
	switch db.Dialect.Name() {
	case "postgres":
		Exec(t, db, "CREATE OR REPLACE FUNCTION keep_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'")
		Exec(t, db, trigger+"WHEN ("+condition+") EXECUTE FUNCTION keep_row()")
	case "mysql":
		Exec(t, db, trigger+"BEGIN IF "+condition+" THEN SIGNAL SQLSTATE '45000'; END IF; END")
	default:
		Exec(t, db, trigger+"WHEN "+condition+" BEGIN SELECT RAISE(IGNORE); END")
	}
}

// The kept rows fill two batches. They have two times, so that a batch ends among rows of one time.
func continuesPastKeptRows(t *testing.T, db *engine.Database) {
	kept := 1010
	others := int64(20)
	if db.Dialect.Name() == "mysql" {
		kept = 10 // each rejected row costs a transaction
	}
	q := Create(t, db, keptTable("held", "main"))
	require.NoError(t, q.Publish(t.Context(), slices.Repeat([]settle.Message{{Key: "kept"}}, kept)...))
	Exec(t, db, "UPDATE held SET processed_at = "+hoursAgo(db, 300))
	Exec(t, db, "UPDATE held SET processed_at = "+hoursAgo(db, 400)+" WHERE id % 10 = 0")
	KeepRows(t, db, "held", "OLD.msg_key = 'kept'")
	addOthers := func() {
		require.NoError(t, q.Publish(t.Context(), make([]settle.Message, others)...))
		Exec(t, db, "UPDATE held SET processed_at = "+hoursAgo(db, 200)+" WHERE processed_at IS NULL")
	}

	addOthers()
	n, err := q.Purge(t.Context(), time.Hour)
	assert.Error(t, err)
	assert.Equal(t, others, n)

	addOthers()
	log, _, stop := retain(t, q, sqlq.Retention{KeepProcessed: time.Hour}, 1)
	log.await(t, others)
	require.Eventually(t, func() bool { return log.problems.Load() > 0 }, Deadline, 5*time.Millisecond)
	require.NoError(t, stop())
	assert.Equal(t, kept, One[int](t, db, "SELECT count(*) FROM held"))
}
