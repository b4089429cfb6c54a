package integration_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestFairWeights_FindAHigherPriorityWithinTwentyStarts(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		table := sqlq.Jobs("jobs", "main")
		table.FairBy = "key"
		table.FairWeights = map[string]int{"critical": 6, "default": 3}
		q := sqltest.Create(t, db, table)
		backlog(t, db, q, keyed("import"), 8)
		sqltest.Exec(t, db, "UPDATE jobs SET msg_key = 'default' WHERE id > 64")
		sqltest.Exec(t, db, "UPDATE jobs SET msg_key = 'critical' WHERE id > 128")
		c := sqltest.Open(t, q, settle.Registration{})
		require.Empty(t, drainInTurn(t, 15, c))

		require.NoError(t, q.Publish(t.Context(), settle.Message{Key: "critical", Priority: 1, Body: []byte("urgent")}))
		assert.Equal(t, []string{"urgent"}, drainInTurn(t, 21, c))
	})
}
