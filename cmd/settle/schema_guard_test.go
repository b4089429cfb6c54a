package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestWithGuard_FollowsTheCreationOrFails(t *testing.T) {
	creation := sqlq.Migration{Up: []string{"CREATE TABLE jobs (\n id)", "SELECT guard"}}

	script, err := withGuard(nil, sqlq.SQL([]string{"CREATE TABLE jobs (\n id, key)", "CREATE INDEX claim"}), "", creation)
	require.NoError(t, err)
	assert.Equal(t, sqlq.SQL([]string{"CREATE TABLE jobs (\n id, key)", "SELECT guard", "CREATE INDEX claim"}), script)

	_, err = withGuard(nil, sqlq.SQL([]string{"create table jobs (\n id)"}), "", creation)
	assert.ErrorContains(t, err, "cannot add the check")
}

func TestInit_DownDropsTheTableThatItsUpCreated(t *testing.T) {
	for _, flags := range [][]string{nil, {"-control"}, {"-outbox", "events"}} {
		t.Chdir(t.TempDir())
		t.Setenv("SETTLE_URL", "sqlite:app.db")
		db, err := sqlite.Open("app.db", sqlite.Options{})
		require.NoError(t, err)
		defer db.Close()
		require.NoError(t, db.SQL().Ping())
		mustCall(t, append([]string{"init", "-dir", "."}, flags...)...)
		for _, file := range []string{"*.up.sql", "*.down.sql"} {
			_, err = db.SQL().Exec(migrationText(t, file))
			require.NoError(t, err, flags)
		}
		var left int
		require.NoError(t, db.SQL().QueryRow("SELECT count(*) FROM sqlite_master WHERE name <> 'sqlite_sequence'").Scan(&left))
		assert.Zero(t, left, flags)
	}
}
