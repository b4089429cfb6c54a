//go:build !basic

package migrations

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestBaseline_EqualsTheStepsWithoutTheSupersededIndex(t *testing.T) {
	eachDatabase(t, func(t *testing.T, kind string) {
		stepwise := newHome(t, kind)
		fresh := newHome(t, kind)
		jobs := fresh.queue(jobsTable).Migrations()
		box := fresh.outbox().Migrations()
		baseline := combine(t, jobs.Baseline(16), box.Baseline(5))
		require.Len(t, baseline, 4, "one step for each table")
		require.NoError(t, stepwise.up(sqlq.Goose, stepwise.db, combine(t, jobs, box)))
		for _, step := range baseline {
			up, _ := step.Resumable()
			for n := range up {
				require.NoError(t, fresh.session(up[:n+1], false))
			}
		}

		want := stepwise.schema()
		want["jobs"] = slices.DeleteFunc(want["jobs"], func(line string) bool {
			return strings.Contains(line, "jobs_claim") && !strings.Contains(line, "jobs_claim_waiting")
		})
		assert.Equal(t, want, fresh.schema())
		require.NoError(t, fresh.queue(jobsTable).CreateTable(t.Context()))
		assert.Equal(t, want, fresh.schema(), "CreateTable adds nothing")
		assert.NoError(t, stepwise.up(sqlq.Goose, stepwise.db, baseline), "an existing database accepts the set")
	})
}

func TestBaseline_TakesLaterStepsAndQueues(t *testing.T) {
	eachDatabase(t, func(t *testing.T, kind string) {
		for name, format := range formats {
			t.Run(name, func(t *testing.T) {
				h := newHome(t, kind)
				first := h.queue(jobsTable).Migrations().Baseline(14)
				require.Len(t, first, 3)
				require.NoError(t, h.up(format, h.db, combine(t, first[:1])), "a release that ends at step 14")
				before := combine(t, first)
				require.NoError(t, h.up(format, h.db, before))
				assert.Empty(t, sqltest.DiffStatements(t, h.queue(jobsTable)))
				schema := h.schema()

				last := lastVersion(before)
				all := combine(t, first,
					h.queue(fifo(jobsTable)).Migrations().Baseline(16).AddedAfter(last), h.standard.Migrations().AddedAfter(last))
				tool, revertAdditions := toolFor(t, kind, format, h.db, all, last)
				require.NoError(t, tool.up())
				assert.Empty(t, sqltest.DiffStatements(t, h.queue(fifo(jobsTable))))
				assert.Empty(t, sqltest.DiffStatements(t, h.standard))
				require.NoError(t, revertAdditions())
				assert.Equal(t, schema, h.schema())
				require.NoError(t, tool.down())
				assert.Empty(t, h.schema())
			})
		}
	})
}

func TestBaseline_PrecedesTheOtherQueuesOfItsTable(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	all := combine(t, h.queue(jobsTable).Migrations().Baseline(16), h.queue(fifo(jobsTable)).Migrations())
	require.NoError(t, h.up(sqlq.GolangMigrate, h.db, all))
	assert.Empty(t, sqltest.DiffStatements(t, h.queue(fifo(jobsTable))))
}

func TestBaseline_FailsOnAnOlderTable(t *testing.T) {
	eachDatabase(t, func(t *testing.T, kind string) {
		for name, format := range formats {
			t.Run(name, func(t *testing.T) {
				h := newHome(t, kind)
				require.NoError(t, h.standard.CreateTable(t.Context()))
				err := h.up(format, h.db, h.queue(jobsTable).Migrations().Baseline(16))
				assert.Regexp(t, `(Unknown column '|no such column: |column )t\.processed_at`, err)
			})
		}
	})
}

func TestBaseline_KeepsAColumnAndItsIndexTogether(t *testing.T) {
	t.Parallel()
	steps := newHome(t, sqltest.SQLite).queue(jobsTable).Migrations()
	for version, first := range map[int]int{0: 1, 3: 2, 9: 6, 12: 12, 15: 14, 99: 16} {
		baseline := steps.Baseline(version)
		assert.Equal(t, first, baseline[0].Version, "Baseline(%d)", version)
		assert.Equal(t, steps.After(first), baseline[1:], "Baseline(%d)", version)
	}
}
