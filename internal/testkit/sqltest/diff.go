package sqltest

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// DiffStatements returns the statements that Queue.Diff reports as missing from the table.
func DiffStatements(t testing.TB, q *engine.Queue) []string {
	t.Helper()
	text, err := q.Diff(t.Context())
	require.NoError(t, err)
	return Statements(text)
}

// Diff tests Queue.Diff on tables that were altered by hand. narrow holds statements that shorten
// columns of the standard table jobs.
func Diff(t *testing.T, fresh func(testing.TB) *engine.Database, narrow ...string) {
	jobs := sqlq.Standard("jobs", "main")
	t.Run("columns with less room get it back", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, jobs)
		before := describeTable(t, db, "jobs")
		run(t, db, narrow)
		lacks := DiffStatements(t, q)
		require.Len(t, lacks, len(narrow))
		run(t, db, lacks)
		assert.Equal(t, before, describeTable(t, db, "jobs"))
	})

	t.Run("an index of the user's own that does as well", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, jobs)
		l, err := db.Layout(t.Context(), db.DB, jobs, "")
		require.NoError(t, err)
		Exec(t, db, db.Dialect.DropIndex(&l.Table, l.KeyIndex()))
		require.Len(t, DiffStatements(t, q), 1)
		Exec(t, db, "CREATE UNIQUE INDEX mine ON jobs (unique_key, queue)")
		assert.Empty(t, DiffStatements(t, q))
	})

	t.Run("a table of a later release works", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, jobs)
		Exec(t, db, "ALTER TABLE jobs ADD COLUMN came_later varchar(10)")
		assert.Empty(t, DiffStatements(t, q))
		assert.Empty(t, OpenWarnings(t, q, settle.Options{}))
		Publish(t, q, "a")
		assert.Equal(t, []string{"a"}, Drain(t, Open(t, q, settle.Registration{}), 1))
	})
}
