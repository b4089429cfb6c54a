package main

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestInit_DownDropsTheTableThatItsUpCreated(t *testing.T) {
	for _, flags := range [][]string{nil, {"-baseline"}, {"-tables", "outbox=events"}} {
		t.Chdir(t.TempDir())
		t.Setenv("SETTLE_URL", "sqlite:app.db")
		db, err := sqlite.Open("app.db", sqlite.Options{})
		require.NoError(t, err)
		defer db.Close()
		require.NoError(t, db.SQL().Ping())
		initFiles(t, flags...)
		ups, _ := filepath.Glob("*.up.sql")
		downs, _ := filepath.Glob("*.down.sql")
		require.NotEmpty(t, ups)
		slices.Reverse(downs)
		for _, file := range slices.Concat(ups, downs) {
			_, err = db.SQL().Exec(migrationText(t, file))
			require.NoError(t, err, flags)
		}
		var left int
		require.NoError(t, db.SQL().QueryRow("SELECT count(*) FROM sqlite_master WHERE name <> 'sqlite_sequence'").Scan(&left))
		assert.Zero(t, left, flags)
	}
}
