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

func eachServer(t *testing.T, test func(t *testing.T, kind string)) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			test(t, kind)
		})
	}
}

// The application has a column named progress, which is the last column that step 13 adds. The step
// must fail before it adds the others, and succeed once the column has another name.
func TestSteps_RejectAnApplicationColumn(t *testing.T) {
	eachServer(t, func(t *testing.T, kind string) {
		for name, format := range formats {
			t.Run(name, func(t *testing.T) {
				h := newHome(t, kind)
				all := h.queue(jobsTable).Migrations().Baseline(12)
				require.NoError(t, h.up(format, h.db, all[:1]))
				sqltest.Publish(t, h.standard, "waiting")
				require.NoError(t, h.session([]string{"ALTER TABLE jobs ADD COLUMN progress text", "UPDATE jobs SET progress = 'half'"}, false))
				schema := h.schema()

				err := h.up(format, h.db, all)
				require.Regexp(t, `column "progress" already exists|Duplicate column name 'progress'`, err)
				assert.Equal(t, schema, h.schema())

				require.NoError(t, h.session([]string{"ALTER TABLE jobs RENAME COLUMN progress TO app_progress"}, false))
				if format == sqlq.GolangMigrate {
					require.NoError(t, clearDirty(newMigrate(t, kind, h.db, all), all))
				}
				tool, toVersion12 := toolFor(t, kind, format, h.db, all, 12)
				require.NoError(t, tool.up())
				require.NoError(t, toVersion12())
				assert.Equal(t, "half", sqltest.One[string](t, h.standard.Database(), "SELECT app_progress FROM jobs"))
			})
		}
	})
}

// The names need quoting in the statements that look for the comment.
func TestSteps_RecognizeTheirColumnUnderAnyName(t *testing.T) {
	table := standardTable
	table.Name = `it's "100%"; a\b`
	table.CreatedAt = `it's "now"; a\b`
	eachServer(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		steps := h.queue(table).Migrations()
		up, down := steps[1].Resumable()
		require.NoError(t, h.session(slices.Concat(steps[0].Up, up, up, down, steps[1].Up), false))
		assert.Regexp(t, "already exists|Duplicate column name", h.session(up, false))
	})
}

// Migration.Up adds columns without a comment, as the files of earlier releases do.
func TestSteps_RevertColumnsWithoutAComment(t *testing.T) {
	eachServer(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		all := h.queue(jobsTable).Migrations().Baseline(12)
		require.NoError(t, h.session(all[0].Up, false))
		schema := h.schema()
		require.NoError(t, h.session(all[1].Up, false))

		_, down := all[1].Resumable()
		require.NoError(t, h.session(down, false))
		assert.Equal(t, schema, h.schema())
	})
}

// Each index build of the added queue times out, and the operator forces the previous version without
// reverting the failed step.
func TestCombine_RebuildsInvalidIndexesOfAnAddedQueue(t *testing.T) {
	noUnique := standardTable
	noUnique.Unique = ""
	ranked := standardTable
	ranked.Priority = "priority"
	t.Parallel()
	for name, c := range map[string]struct{ first, added sqlq.Table }{
		"FIFO jobs":  {jobsTable, fifo(jobsTable)},
		"priority":   {standardTable, ranked},
		"unique key": {noUnique, standardTable},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, sqltest.Postgres)
			first := h.queue(c.first).Migrations()
			previous := lastVersion(combine(t, first))
			all := combine(t, first, h.queue(c.added).Migrations().AddedAfter(previous))
			patient := newMigrate(t, h.kind, h.db, all)
			impatient := newMigrate(t, h.kind, h.withLockTimeout(), all)
			require.NoError(t, patient.Migrate(uint(previous)))
			for _, step := range all.After(previous) {
				if step.NoTransaction {
					h.timeOut(impatient)
					require.NoError(t, patient.Force(previous))
				}
				require.NoError(t, patient.Steps(1))
				previous = step.Version
			}
			assert.Zero(t, h.invalidIndexes())
			assert.Empty(t, sqltest.DiffStatements(t, h.queue(c.added)))
		})
	}
}
