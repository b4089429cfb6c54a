package main

import (
	"database/sql"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestInitTables_AppendsOnlyWhatTheDirectoryLacks(t *testing.T) {
	t.Chdir(t.TempDir())
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	last := ""
	migrate := func(args ...string) (applied int) {
		for path := range strings.FieldsSeq(mustCall(t, append([]string{"init", "-dir", ".", "sqlite"}, args...)...)) {
			if strings.HasSuffix(path, ".up.sql") {
				text, _ := os.ReadFile(path)
				require.Greater(t, filepath.Base(path), last)
				_, err := db.SQL().Exec(string(text))
				require.NoError(t, err, path)
				last = filepath.Base(path)
				applied++
			}
		}
		return applied
	}
	require.NoError(t, db.Queue(sqlq.Standard("jobs", "emails")).CreateTable(t.Context()))
	require.NoError(t, os.WriteFile("000001_jobs.up.sql", nil, 0o600))
	assert.Positive(t, migrate("-tables", "queue@6,control"))
	assert.Zero(t, migrate("-tables", "control,queue"))
	assert.Positive(t, migrate("-tables", "all"))
	assert.Zero(t, migrate("-tables", "all"))

	missing, err := db.Queue(sqlq.Jobs("jobs", "emails")).Diff(t.Context())
	require.NoError(t, err)
	assert.Empty(t, missing)
	for _, table := range []string{"jobs_batches", "outbox", "outbox_relay", "inbox", "schedules", "settle_control"} {
		assert.ErrorIs(t, db.SQL().QueryRow("SELECT 1 FROM "+table).Scan(new(int)), sql.ErrNoRows)
	}
}

func TestInitTables_WritesGooseFilesAfterTimestamps(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("20260102150405_users.sql", nil, 0o600))
	files := strings.Fields(mustCall(t, "init", "-tables", "all", "-tool", "goose", "-dir", ".", "postgres"))
	assert.IsIncreasing(t, files)
	assert.Regexp(t, `^\d{14}_jobs_v1\.sql$`, files[0])
	text, err := os.ReadFile(files[0])
	require.NoError(t, err)
	assert.Contains(t, string(text), "-- +goose Up\nCREATE TABLE")
	assert.Contains(t, mustCall(t, "init", "-tables", "inbox=app.seen", "postgres"), `"app"."seen"`)
	for _, bad := range []string{"-tables=queues", "-tables=queue@new", "-tables=control=app.", "-tool=flyway"} {
		assert.Equal(t, exitUsage, call(t, "", "init", bad, "postgres").code, bad)
	}
}
