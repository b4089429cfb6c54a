package postgres

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/migrate"
)

var (
	_ migrate.ColumnMarker  = dialect{}
	_ migrate.IndexRepairer = dialect{}
	_ migrate.IndexGuard    = dialect{}
)

func freshDatabase(t testing.TB) *engine.Database { return &fresh(t, Options{}).db }

func TestMigrations(t *testing.T) {
	t.Parallel()
	sqltest.Migrations(t, freshDatabase)
}

func TestUpgradeUnderLoad(t *testing.T) {
	sqltest.Upgrade(t, freshDatabase)
}

func TestDiff(t *testing.T) {
	t.Parallel()
	sqltest.Diff(t, freshDatabase,
		"ALTER TABLE jobs ALTER COLUMN id TYPE integer", "ALTER TABLE jobs ALTER COLUMN unique_key TYPE varchar(20)", "ALTER TABLE jobs ALTER COLUMN created_at TYPE timestamptz(3)")
}

// A failed CREATE INDEX CONCURRENTLY leaves an invalid index that occupies the name.
func TestDiffReplacesAnInvalidIndex(t *testing.T) {
	t.Parallel()
	db := freshDatabase(t)
	q := engine.NewQueue(db, sqlq.Standard("jobs", "main"))
	var index string
	for _, s := range q.Migrations() {
		if s.NoTransaction {
			index = s.Up[0]
			continue
		}
		for _, text := range s.Up {
			sqltest.Exec(t, db, text)
		}
	}
	sqltest.Exec(t, db, "INSERT INTO jobs (queue, payload, unique_key) VALUES ('main', '', 'k'), ('main', '', 'k')")
	_, err := db.DB.Exec(t.Context(), index)
	require.ErrorContains(t, err, "23505")
	sqltest.Exec(t, db, "DELETE FROM jobs")
	lacks := sqltest.DiffStatements(t, q)
	require.Len(t, lacks, 2)
	for _, text := range lacks {
		sqltest.Exec(t, db, text)
	}
	assert.Empty(t, sqltest.DiffStatements(t, q))
}
