package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestMigrate_UpgradesTheFirstTableOfAStore(t *testing.T) {
	first, err := os.ReadFile("../../sqlq/schedule/testdata/store-migrations/sqlite/000021_stored_schedules.up.sql")
	require.NoError(t, err)
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	mustCall(t, "migrate")
	db, end, err := openSQLite("app.db")
	require.NoError(t, err)
	defer end()
	for _, statement := range sqltest.Statements(string(first)) {
		sqltest.Exec(t, db, statement)
	}
	assert.Contains(t, call(t, "", "stored-schedules", "list").errs, "settle migrate -tables stored-schedule")
	mustCall(t, "migrate", "-tables", "stored-schedule")
	mustCall(t, "stored-schedules", "list")

	require.NoError(t, os.Mkdir("steps", 0o755))
	require.NoError(t, os.WriteFile("steps/00007_stored_schedules_v21.sql", first, 0o644))
	mustCall(t, "init", "-tables", "stored-schedule", "-baseline", "-tool", "goose", "-dir", "steps", "sqlite")
	files, err := filepath.Glob("steps/*")
	require.NoError(t, err)
	assert.Equal(t, []string{"steps/00007_stored_schedules_v21.sql", "steps/00008_stored_schedules_runs_v23.sql"}, files)
}
