package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// An unknown time column may mark completed jobs, so it always causes a hint. It blocks changes only
// if settle's index uses it, or if it has a typical name and holds a value.
func TestTable_TimeColumnBlocksChangesOnlyWithEvidence(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, flags []string, queue string, standard source) {
		db := standard.(interface{ Database() *engine.Database }).Database()
		columnType := map[string]string{kindPostgres: "timestamptz", kindMySQL: "DATETIME(6)", kindSQLite: "INTEGER"}[db.Dialect.Name()]
		exec := func(t *testing.T, text string) {
			_, err := db.DB.Exec(t.Context(), text)
			require.NoError(t, err)
		}
		for name, c := range map[string]struct {
			column           string
			indexed, filled  bool
			changesAreDenied bool
		}{
			"the application's column":   {column: "updated_at", filled: true},
			"a usual name without value": {column: "completed_at"},
			"a usual name with a value":  {column: "completed_at", filled: true, changesAreDenied: true},
			"settle's index":             {column: "fertig", indexed: true, changesAreDenied: true},
		} {
			t.Run(name, func(t *testing.T) {
				table := sqlq.Standard(uniqueName(), queue)
				if c.indexed {
					table.ProcessedAt = c.column
				}
				q := engine.NewQueue(db, table)
				require.NoError(t, q.CreateTable(t.Context()))
				defer exec(t, "DROP TABLE "+table.Name)
				require.NoError(t, q.Publish(t.Context(), settle.Message{}, settle.Message{}))
				if !c.indexed {
					exec(t, "ALTER TABLE "+table.Name+" ADD COLUMN "+c.column+" "+columnType)
				}
				if c.filled {
					exec(t, "UPDATE "+table.Name+" SET "+c.column+" = created_at WHERE id = 1")
				}

				a := call(t, "", flags[0], flags[1], "-table", table.Name, "jobs", "cancel", "-all", "-yes", queue)
				assert.Equal(t, 1, strings.Count(a.errs, "-column ProcessedAt="+c.column))
				if c.changesAreDenied {
					assert.Equal(t, exitUsage, a.code)
					assert.Empty(t, a.out)
				} else {
					assert.Equal(t, exitOK, a.code)
					assert.Equal(t, "2 jobs cancelled\n", a.out)
				}
			})
		}
	})
}
