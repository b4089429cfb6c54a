//go:build !basic

package migrations

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// In release 6133a07, step 1 created Priority and ProcessedAt, and the last step was 6.
func TestOptionalSteps_OnlyAddAnIndexToAReleasedTable(t *testing.T) {
	table := standardTable
	table.Priority = "priority"
	table.ProcessedAt = "processed_at"
	first := table
	first.CreatedAt = ""
	first.Unique = ""
	first.ExpiresAt = ""
	first.Snoozes = ""
	eachDatabase(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		queue := h.queue(table)
		released := queue.Migrations()[:6]
		released[0].Up = sqltest.Statements(h.queue(first).Schema())
		require.NoError(t, h.up(sqlq.Goose, h.db, released))
		sqltest.Publish(t, queue, "waiting")
		before := h.schema()["jobs"]

		tool, toVersion6 := toolFor(t, kind, sqlq.Goose, h.db, queue.Migrations(), 6)
		require.NoError(t, tool.up())
		require.NoError(t, toVersion6())

		after := h.schema()["jobs"]
		assert.Subset(t, after, before)
		for _, line := range after {
			if !slices.Contains(before, line) {
				assert.Contains(t, line, "jobs_claim_waiting_priority")
			}
		}
		assert.Equal(t, 1, sqltest.One[int](t, queue.Database(), "SELECT count(*) FROM jobs"))
	})
}
