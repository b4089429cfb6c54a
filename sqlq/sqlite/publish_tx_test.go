package sqlite

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Invalid text fails validation before anything is written, as on the other databases. The caller's
// transaction can still commit.
func TestPublishTx_InvalidMessageKeepsTxUsable(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	table := sqlq.Standard("jobs", "main")
	table.IDType = "TEXT"
	q := newQueue(t, db, table)
	tx, err := db.SQL().BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback() }()
	good := sqltest.RejectsInvalidMessages(t, q.Queue, Tx(tx), sqltest.InvalidMessages())
	require.NoError(t, tx.Commit())
	assert.Equal(t, good, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
}

// beginFunc returns a function that starts a transaction on the application's pool.
func beginFunc(db *DB) sqltest.Begin {
	return func(t testing.TB) (engine.Execer, func() error) {
		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		t.Cleanup(func() { _ = tx.Rollback() })
		return Tx(tx), tx.Commit
	}
}

// Publishing fails for a message whose INSERT a trigger silently skips.
func TestPublish_FailsIfTriggerSkipsInsert(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	sqltest.DiscardedInsertsFail(t, &db.db, beginFunc(db))
}

// Publishing succeeds for a message that a trigger redirects to another table.
func TestPublish_SucceedsIfTriggerRedirects(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	sqltest.ReroutedInsertsSucceed(t, &db.db, beginFunc(db))
}

// If the database rejects a message in the caller's transaction, only that message fails.
func TestPublishTx_RejectedMessageKeepsTxUsable(t *testing.T) {
	t.Parallel()
	for name, rule := range sqltest.PublishInTxTests {
		t.Run(name, func(t *testing.T) {
			db := openFile(t, Options{})
			rule(t, &db.db, beginFunc(db))
		})
	}
}
