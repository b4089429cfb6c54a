//go:build !basic

package migrations

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

// A table of step 21 gains the same columns in each way, and still takes the statements that name only its first.
func TestStoreMigrations_UpgradeTheFirstTable(t *testing.T) {
	const insert = "INSERT INTO stored_schedules (schedule_name, times, zone, queue, missed, job_body, job_options, paused, next_instants, " +
		"last_instant, run_requested, due_at, failures, last_error, failing) VALUES ("
	const values = ", 'every 1h0m0s', '', 'main', 0, '1', '{}', 1, '', '2020-01-01T00:00:00Z', '', NULL, 0, '', 0)"
	eachDatabase(t, func(t *testing.T, kind string) {
		describe := func(h *home) (lines []string) {
			for _, line := range sqltest.DescribeTable(t, h.standard.Database(), "stored_schedules") {
				lines = append(lines, schemaPrefix.ReplaceAllString(line, " ON "))
			}
			return lines
		}
		fresh := newHome(t, kind)
		baseline := combine(t, (&schedule.Store{DB: fresh.standard}).Migrations().Baseline(23))
		require.Len(t, baseline, 1)
		require.NoError(t, fresh.up(sqlq.Goose, fresh.db, baseline))

		for _, way := range []struct {
			tool    sqlq.Tool
			migrate bool // Migrate runs the second step
		}{{sqlq.Goose, false}, {sqlq.GolangMigrate, false}, {sqlq.Goose, true}} {
			h := newHome(t, kind)
			store := &schedule.Store{DB: h.standard}
			steps := store.Migrations()
			require.NoError(t, h.up(way.tool, h.db, combine(t, steps[:1])))
			h.run(insert + "'before'" + values)
			if way.migrate {
				require.NoError(t, h.migrate(steps))
			}
			if !way.migrate || kind != sqltest.SQLite { // on a server, the step can be repeated
				require.NoError(t, h.up(way.tool, h.db, combine(t, steps, steps)))
			}
			h.run(insert + "'after'" + values)
			assert.Equal(t, describe(fresh), describe(h), "%+v", way)
			page, _, err := store.List(t.Context(), "", "", 0)
			require.NoError(t, err)
			require.Len(t, page, 2)
			for _, s := range page {
				assert.Equal(t, 2020, s.Last.Year())
			}
		}
	})
}
