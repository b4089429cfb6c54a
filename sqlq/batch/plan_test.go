package batch

import (
	"database/sql"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// The statistics of a new table are those of an empty one, and may stay so after a large batch has
// arrived. A plan without the index would read the job table once per closed batch.
func TestPoll_UsesTheIndexWithoutStatistics(t *testing.T) {
	services.Extended(t)
	eachDatabase(t, func(t *testing.T, f *fixture) {
		f.closed("ok")
		s := f.store()
		explain := map[string]struct {
			prefix  string
			columns int
			want    string
		}{
			sqltest.SQLite:   {"EXPLAIN QUERY PLAN", 4, `USING INDEX jobs_batch \(batch_id=\? AND processed_at=\?\)`},
			sqltest.Postgres: {"EXPLAIN", 1, `Index Scan Backward using jobs_batch on`},
			sqltest.MySQL:    {"EXPLAIN FORMAT=TREE", 1, `Index lookup on t using jobs_batch `},
			sqltest.MariaDB:  {"EXPLAIN", 10, ` t ref jobs_batch jobs_batch `},
		}[f.kind]
		var plan string
		text := fmt.Sprintf("%s SELECT b.id FROM %s AS b WHERE NOT (%s)", explain.prefix, s.batches, exists(s.pending("b.id")))
		require.NoError(t, s.query(t.Context(), f.db.DB, text, schema.Args{}, func(rows driver.Rows) error {
			dest := make([]any, explain.columns)
			for i := range dest {
				dest[i] = new(sql.NullString)
			}
			err := rows.Scan(dest...)
			for _, value := range dest {
				plan += " " + value.(*sql.NullString).String
			}
			return err
		}))
		assert.Regexp(t, explain.want, plan)
		assert.Equal(t, f.db.Dialect.Name() == "mysql", s.hint != "")
	})
}
