package sqltest

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// optionalColumns migrates a table that gains Priority, ProcessedAt and the job record in several
// orders. It runs only the steps above the last one, as a migration tool does.
func optionalColumns(t *testing.T, fresh func(testing.TB) *engine.Database) {
	standard := sqlq.Standard("jobs", "main")
	preset := sqlq.Jobs("jobs", "main")
	kept := standard
	ranked := standard
	kept.ProcessedAt = "processed_at"
	ranked.Priority = "priority"
	both := kept
	both.Priority = "priority"
	fifo := func(t sqlq.Table) sqlq.Table {
		t.FIFO = true
		t.Priority = ""
		return t
	}
	odd := both
	odd.Name = `own 'jobs"; x`
	odd.ProcessedAt = "isn't done"
	for name, c := range map[string]struct {
		released bool // release 6133a07 created the first table
		diff     bool // Diff replaces the later migrations
		adopted  bool // on SQLite, the preset's steps would add a column again, so Diff replaces them
		tables   []sqlq.Table
	}{
		"preset":                        {tables: []sqlq.Table{preset}},
		"ProcessedAt, then Priority":    {tables: []sqlq.Table{standard, kept, both}},
		"Priority, then the preset":     {adopted: true, tables: []sqlq.Table{standard, ranked, preset}},
		"FIFO":                          {tables: []sqlq.Table{fifo(standard), fifo(kept), fifo(preset)}},
		"released with ProcessedAt":     {released: true, adopted: true, tables: []sqlq.Table{kept, preset}},
		"released with both, odd names": {released: true, tables: []sqlq.Table{odd}},
		"Diff":                          {diff: true, tables: []sqlq.Table{standard, preset}},
	} {
		t.Run(name, func(t *testing.T) {
			db := fresh(t)
			version := 0
			first := engine.NewQueue(db, c.tables[0])
			if c.released {
				old := c.tables[0]
				old.CreatedAt = ""
				old.Unique = ""
				old.ExpiresAt = ""
				old.Snoozes = ""
				run(t, db, Statements(engine.NewQueue(db, old).Schema()))
				version = 1
			}
			adopted := c.adopted && db.Dialect.Name() == SQLite
			var q *engine.Queue
			for i, table := range c.tables {
				q = engine.NewQueue(db, table)
				diff := (c.diff || adopted) && table.History != ""
				if diff {
					run(t, db, DiffStatements(t, q))
				}
				for _, s := range q.Migrations().After(version) {
					if !diff {
						run(t, db, s.Up)
					}
					version = s.Version
				}
				assert.Empty(t, DiffStatements(t, q), "table %d", i)
				assert.Empty(t, OpenWarnings(t, q, settle.Options{}), "table %d", i)
				Publish(t, q, "a")
			}
			assert.Empty(t, DiffStatements(t, first), "the first table's consumers keep their indexes")
			assert.Len(t, Drain(t, Open(t, q, settle.Registration{}), len(c.tables)), len(c.tables))

			table := c.tables[len(c.tables)-1]
			columns := func() []string {
				found, err := db.Dialect.Found(t.Context(), db.DB, "", table.Name)
				require.NoError(t, err)
				slices.SortFunc(found, func(a, b engine.Column) int { return strings.Compare(a.Name, b.Name) })
				var all []string
				for _, c := range found {
					all = append(all, c.Name+" "+c.Type)
				}
				return all
			}
			migrated := columns()
			steps := q.Migrations()
			if adopted { // the steps before 13 belong to the previous Table
				steps = append(engine.NewQueue(db, c.tables[len(c.tables)-2]).Migrations(), steps.After(12)...)
			}
			revert(t, db, steps)
			Create(t, db, table)
			assert.Equal(t, columns(), migrated)
		})
	}
}
