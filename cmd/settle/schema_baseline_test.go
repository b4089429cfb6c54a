package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// initFiles runs settle init for SQLite in the current directory, and returns the new files.
func initFiles(t *testing.T, args ...string) []string {
	return strings.Fields(mustCall(t, append([]string{"init", "-dir", ".", "sqlite"}, args...)...))
}

func migrationText(t *testing.T, pattern string) string {
	paths, err := filepath.Glob(pattern)
	require.NoError(t, err)
	require.Len(t, paths, 1, pattern)
	text, err := os.ReadFile(paths[0])
	require.NoError(t, err)
	return string(text)
}

func TestInitBaseline_WritesOneStepPerTable(t *testing.T) {
	t.Chdir(t.TempDir())
	files := initFiles(t, "-tables", "all", "-baseline")
	assert.Len(t, files, 2*13)
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	for _, path := range files {
		if strings.HasSuffix(path, ".up.sql") {
			_, err := db.SQL().Exec(migrationText(t, path))
			require.NoError(t, err, path)
		}
	}
	missing, err := db.Queue(sqlq.Jobs("jobs", "emails")).Diff(t.Context())
	require.NoError(t, err)
	assert.Empty(t, missing)
	assert.NotContains(t, migrationText(t, "*_jobs_baseline_v16.up.sql"), `"jobs_claim"`)
	assert.Contains(t, migrationText(t, "*_stored_schedules_baseline_v23.up.sql"), "CREATE TABLE")
	assert.Contains(t, migrationText(t, "*_jobs_signals_index_v27.up.sql"), "CREATE INDEX")

	assert.Empty(t, initFiles(t, "-tables", "all", "-baseline"))
	assert.Empty(t, initFiles(t, "-tables", "all"))
	assert.Empty(t, initFiles(t, "-baseline"))
}

func TestInitBaseline_AppendsTheStepsAfterAnOlderBaseline(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("00001_jobs_baseline_v14.sql", nil, 0o600))
	assert.Equal(t, []string{"00002_jobs_batch_id_v15.sql", "00003_jobs_batch_id_index_v16.sql"},
		initFiles(t, "-tables", "queue", "-baseline", "-tool", "goose"))
}

func TestInitBaseline_LeavesExistingTablesToTheirSteps(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("000001_jobs_v1.up.sql", nil, 0o600))
	files := initFiles(t, "-tables", "queue,outbox@2", "-baseline")
	assert.Len(t, files, 2*(15+6))
	assert.NotContains(t, strings.Join(files, " "), "baseline")
	assert.Empty(t, migrationText(t, "000001_*"))
}

func TestInitTables_DoesNotDropWhatAnEarlierFileCreated(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("000001_jobs.up.sql", nil, 0o600))
	require.NoError(t, os.WriteFile("000002_settle_control.up.sql", nil, 0o600))
	initFiles(t, "-tables", "queue,control")
	for _, step := range []string{"jobs_v1", "jobs_snoozes_v6", "settle_control_v1"} {
		assert.NotContains(t, migrationText(t, "*_"+step+".down.sql"), "DROP")
	}
	assert.Contains(t, migrationText(t, "*_jobs_steps_v14.down.sql"), "DROP")
}
