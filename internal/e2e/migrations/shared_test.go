//go:build !basic

package migrations

import (
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/pressly/goose/v3"
	"github.com/pressly/goose/v3/lock"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestCombine_RevertsOnlyTheAddedQueue(t *testing.T) {
	noSteps := jobsTable
	noSteps.Steps = ""
	ranked := standardTable
	ranked.Priority = "priority"
	eachDatabase(t, func(t *testing.T, kind string) {
		for name, c := range map[string]struct {
			format       sqlq.Tool
			first, added sqlq.Table
		}{
			"FIFO jobs":                  {sqlq.Goose, jobsTable, fifo(jobsTable)},
			"standard FIFO":              {sqlq.GolangMigrate, standardTable, fifo(standardTable)},
			"one more column":            {sqlq.GolangMigrate, noSteps, jobsTable},
			"columns that already exist": {sqlq.Goose, jobsTable, ranked},
		} {
			t.Run(name, func(t *testing.T) {
				h := newHome(t, kind)
				first := h.queue(c.first)
				added := h.queue(c.added)
				before := combine(t, first.Migrations())
				require.NoError(t, h.up(c.format, h.db, before))
				sqltest.Publish(t, first, "waiting")
				schema := h.schema()

				all := combine(t, first.Migrations(), added.Migrations().AddedAfter(lastVersion(before)))
				assertOnline(t, kind, all.After(lastVersion(before)))
				tool, revertAddition := toolFor(t, kind, c.format, h.db, all, lastVersion(before))
				require.NoError(t, tool.up())
				assert.Empty(t, sqltest.DiffStatements(t, added))

				require.NoError(t, revertAddition())
				require.Equal(t, schema, h.schema())
				assert.Equal(t, 1, sqltest.One[int](t, first.Database(), "SELECT count(*) FROM jobs"))
			})
		}
	})
}

func assertOnline(t *testing.T, kind string, steps sqlq.Migrations) {
	online := map[string]string{sqltest.Postgres: "CONCURRENTLY", sqltest.MySQL: "LOCK=NONE", sqltest.MariaDB: "LOCK=NONE"}
	for _, step := range steps {
		for _, text := range step.Up {
			if strings.Contains(text, "CREATE INDEX") {
				assert.Contains(t, text, online[kind])
			}
		}
	}
}

func TestCombine_BuildsAndDropsATableOfSeveralQueues(t *testing.T) {
	ranked := standardTable
	ranked.Priority = "priority"
	tables := []sqlq.Table{jobsTable, fifo(standardTable), ranked, fifo(jobsTable)}
	eachDatabase(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		var steps []sqlq.Migrations
		for _, table := range tables {
			steps = append(steps, h.queue(table).Migrations())
		}
		tool, _ := toolFor(t, kind, sqlq.GolangMigrate, h.db, combine(t, steps...), 0)
		require.NoError(t, tool.up())
		for i, table := range tables {
			assert.Empty(t, sqltest.DiffStatements(t, h.queue(table)), "queue %d", i)
		}
		require.NoError(t, tool.down())
		assert.Empty(t, h.schema())
	})
}

// Release bac4fa6 gave the added queue the first four versions. A new step must follow all versions
// of that release, also those of further tables.
func TestCombine_KeepsTheReleasedVersionsOfAnAddedQueue(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	all := combine(t, h.queue(jobsTable).Migrations(), h.queue(fifo(jobsTable)).Migrations().AddedAfter(11600116))
	var versions []int
	for _, step := range all.After(11600116) {
		versions = append(versions, step.Version)
	}
	assert.Equal(t, []int{11600201, 11600207, 11600208, 11600211, 11900219, 12000220}, versions)
}

func TestGoose_MigratesFromSeveralReplicasWithItsLocker(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	all := combine(t, h.allTables()...)
	errs := make([]error, 3)
	var replicas sync.WaitGroup
	for i := range errs {
		locker, err := lock.NewPostgresSessionLocker(lock.WithLockTimeout(1, 600))
		require.NoError(t, err)
		provider := h.goose(h.db, all, goose.WithSessionLocker(locker))
		replicas.Go(func() { _, errs[i] = provider.Up(t.Context()) })
	}
	replicas.Wait()
	require.NoError(t, errors.Join(errs...))
	assert.Empty(t, sqltest.DiffStatements(t, h.queue(jobsTable)))
	assert.Zero(t, h.invalidIndexes())
}

// The first argument adopts a table at version 6, so no step of the set has created the table.
func TestCombine_KeepsAnAdoptedTable(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	require.NoError(t, h.standard.CreateTable(t.Context()))
	all := combine(t, h.queue(jobsTable).Migrations().After(6), h.queue(fifo(jobsTable)).Migrations().AddedAfter(11600116))
	tool, _ := toolFor(t, h.kind, sqlq.Goose, h.db, all, 0)
	require.NoError(t, tool.up())
	assert.Empty(t, sqltest.DiffStatements(t, h.queue(fifo(jobsTable))))
	require.NoError(t, tool.down())
	assert.Empty(t, sqltest.DiffStatements(t, h.standard))
}

func TestFiles_UseEditedStatements(t *testing.T) {
	t.Parallel()
	step := newHome(t, sqltest.Postgres).standard.Migrations()[3]
	step.Up = []string{"SELECT 2"}
	step.Down = []string{"SELECT 3"}
	assert.Equal(t, "-- +goose NO TRANSACTION\n-- +goose Up\nSELECT 2;\n\n-- +goose Down\nSELECT 3;\n", step.Files(sqlq.Goose)[0].Text)
	assert.Contains(t, step.Files(sqlq.GolangMigrate)[0].Text, "SELECT 2;")
}
