package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func sqliteTableNames(t *testing.T, path string) string {
	db, end, err := openSQLite(path)
	require.NoError(t, err)
	defer end()
	return sqltest.One[string](t, db, "SELECT group_concat(name, ' ' ORDER BY name) FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite%'")
}

func TestMigrate_CreatesTheTablesOnce(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	assert.Contains(t, call(t, "", "migrate").errs, "table=jobs")
	assert.Equal(t, "jobs jobs_batch_parts jobs_batches jobs_steps schedules settle_control", sqliteTableNames(t, "app.db"))
	assert.Equal(t, "the tables are up to date\n", call(t, "", "migrate").errs)

	mustCall(t, "-url", "sqlite:other.db", "-control-url", "sqlite:control.db", "migrate", "-tables", "outbox=events,inbox,control")
	assert.Equal(t, "events events_receipts events_relay inbox", sqliteTableNames(t, "other.db"))
	assert.Equal(t, "settle_control", sqliteTableNames(t, "control.db"))
}

func TestMigrate_RejectsInvalidInput(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	for want, args := range map[string][]string{
		"takes no arguments":  {"migrate", "down"},
		"remove the version":  {"migrate", "-tables", "queue@6"},
		"unknown kind":        {"migrate", "-tables", "queue,jobs"},
		"takes no parameters": {"-url", "sqlite:app.db?mode=ro", "migrate"},
	} {
		assert.Contains(t, call(t, "", args...).errs, want)
	}
	assert.NoFileExists(t, "app.db")
}
