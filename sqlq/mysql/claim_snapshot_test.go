package mysql

import (
	"database/sql"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// mixedStatements returns a consumer's queries that both lock rows and read rows without a lock.
func mixedStatements(t *testing.T, db *DB, table sqlq.Table) (mixed []*schema.Statement) {
	table.Form = sqlq.Lease{}
	newQueue(t, db, table)
	l, err := db.db.Layout(t.Context(), db.db.DB, table, "test")
	require.NoError(t, err)
	require.NoError(t, schema.AdaptClaims(t.Context(), db.db.DB, l))
	built, err := schema.Build(l, 1, "test")
	require.NoError(t, err)
	require.NotNil(t, built.Claim)
	all := []*schema.Statement{built.Claim, built.Second, built.LockFree, built.LockFreeToRenew}
	all = append(all, built.Peek...)
	all = append(all, built.PeekLocked...)
	for _, st := range all {
		if st != nil && strings.Contains(st.SQL, "FOR UPDATE") && strings.Count(st.SQL, "SELECT") > 1 {
			mixed = append(mixed, st)
		}
	}
	return mixed
}

// A statement's first plain read takes a snapshot, and a row can change before the statement locks it. An
// older snapshot has the same effect without a race.
func TestSnapshotIsolation_SparesStatementsThatLockAChangedRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	lines := sqlq.Standard("jobs", "main")
	lines.FIFO = true
	line := lines
	line.Key = ""
	runs := lines
	runs.Runs = true
	for name, table := range map[string]sqlq.Table{"FIFO": lines, "FIFO without keys": line, "runs": runs} {
		t.Run(name, func(t *testing.T) {
			db := openDSN(t, with(sqltest.NewDatabaseOn(t, sqltest.MySQL, services.MariaDB), snapshotIsolation, "ON"), Options{})
			statements := mixedStatements(t, db, table)
			require.NotEmpty(t, statements)
			insertRows(t, db, 1, "queue, payload", "'main', ''")
			if table.Key != "" {
				sqltest.Exec(t, &db.db, "UPDATE jobs SET msg_key = 'key'")
			}
			const expired = "2000-01-01 00:00:00"
			sqltest.Exec(t, &db.db, "UPDATE jobs SET locked_until = ?", expired)
			values := schema.Values{Group: "main", Lease: time.Minute.Microseconds(), Limit: 1, Scan: 1, Levels: list{int64(0)}}
			values.Lists = &schema.RowLists{Rows: dialect{}.Pack([][]any{{int64(1), int64(1), expired}})}
			for _, st := range statements {
				texts, err := inline(st.SQL, st.Args(&values))
				require.NoError(t, err)
				tx, err := db.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
				require.NoError(t, err)
				require.NoError(t, tx.QueryRow("SELECT id FROM jobs").Scan(new(int)))
				sqltest.Exec(t, &db.db, "UPDATE jobs SET cause = UUID()")
				rows, err := tx.Query(texts[0])
				if assert.NoError(t, err, texts[0]) {
					assert.True(t, rows.Next(), "%v: %s", rows.Err(), texts[0])
					assert.NoError(t, rows.Close())
				}
				require.NoError(t, tx.Rollback())
			}
		})
	}
}
