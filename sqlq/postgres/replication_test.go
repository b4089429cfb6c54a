package postgres

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// If the wait for a synchronous standby is cancelled, the commit exists only on the primary. A test
// cannot make the server wait, so this one injects the server's warning.
func TestPublish_CancelledStandbyWaitIsUnconfirmed(t *testing.T) {
	db := fresh(t, Options{})
	steps := func(routine string) []engine.Step {
		return []engine.Step{{SQL: "SELECT 1", Rows: func(r engine.Rows) error {
			db.pool.Config().ConnConfig.OnNotice(r.(rows).Conn().PgConn(), &pgconn.Notice{Severity: "WARNING", Routine: routine})
			return nil
		}}}
	}
	err := db.db.Durable.Batch(t.Context(), steps("SyncRepWaitForLSN"))
	require.ErrorIs(t, err, settle.ErrUnconfirmed)
	assert.True(t, engine.IsUnsure(err))
	require.NoError(t, db.db.Durable.Batch(t.Context(), steps("exec_stmt_raise")), "another notice, on the same connection")
	require.NoError(t, db.db.DB.Batch(t.Context(), steps("SyncRepWaitForLSN")), "a settlement that is lost with the primary only causes a redelivery")
	require.NoError(t, db.db.Durable.Batch(t.Context(), steps("")))
}
