package sqlite_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestMigrate_CombinedSetServesEveryQueueOfATable(t *testing.T) {
	db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{Logger: sqltest.Quiet})
	require.NoError(t, err)
	defer db.Close()
	fifo := sqlq.Jobs("jobs", "ordered")
	fifo.Priority = ""
	fifo.FIFO = true
	queues := []*sqlite.Queue{db.Queue(sqlq.Jobs("jobs", "main")), db.Queue(fifo)}
	all, err := sqlq.Combine(queues[0].Migrations(), queues[1].Migrations())
	require.NoError(t, err)
	require.NoError(t, db.Migrate(t.Context(), all))
	for _, q := range queues {
		missing, err := q.Diff(t.Context())
		require.NoError(t, err)
		assert.Empty(t, missing, q.Name())
	}
}
