package main

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/notemp"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// An index build that succeeded here would have sorted in memory.
func TestMigrate_SortsInTemporaryFilesOnSQLite(t *testing.T) {
	t.Parallel()
	notemp.Run(t, func() {
		path := filepath.Join(t.TempDir(), "app.db")
		mustCall(t, "-url", "sqlite:"+path, "migrate")
		db, end, err := openSQLite(path)
		require.NoError(t, err)
		defer end()
		sqltest.Exec(t, db, "DROP INDEX jobs_processed")
		sqltest.Exec(t, db, `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000)
			INSERT INTO jobs (queue, processed_at, payload) SELECT hex(randomblob(500)), 1, '' FROM n`)
		assert.Contains(t, call(t, "", "-url", "sqlite:"+path, "migrate").errs, "SQLITE_TMPDIR")
	})
}
