package mysql

import (
	"database/sql"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestPublishTx_SnapshotConflictNamesAWorkingRemedy(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := openDSN(t, with(newTestDB(t, services.MariaDB).dsn, snapshotIsolation, "ON"), Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	scopes := map[string]settle.Unique{"default": {}, "waiting": {Scope: settle.UniqueWhileWaiting}, "replace": {Replace: true}, "for": {For: time.Hour}}
	for name, scope := range scopes {
		// publishAfterChange publishes a key in a transaction that has read before the key's rows changed.
		publishAfterChange := func(level sql.IsolationLevel) error {
			m := settle.Message{Unique: scope}
			m.Unique.Key = name + level.String()
			require.NoError(t, q.Publish(t.Context(), m))
			tx, err := db.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: level})
			require.NoError(t, err)
			defer func() { _ = tx.Rollback() }()
			require.NoError(t, tx.QueryRowContext(t.Context(), "SELECT count(*) FROM jobs").Scan(new(int)))
			sqltest.Exec(t, &db.db, "UPDATE jobs SET attempt = attempt + 1")
			return q.In(tx).Publish(t.Context(), m)
		}
		err := publishAfterChange(sql.LevelRepeatableRead)
		assert.EqualValues(t, erRecordChanged, errorNumber(err), name)
		assert.ErrorContains(t, err, "READ COMMITTED", name)
		assert.False(t, settle.IsPermanent(err), name)
		assert.NoError(t, publishAfterChange(sql.LevelReadCommitted), name)
	}
}
