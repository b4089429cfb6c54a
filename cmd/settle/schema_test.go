package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// Migrations run in numeric order, so the new file must come last, whether the directory uses
// counters or timestamps. If no later timestamp is possible, the command fails.
func TestInit_NumbersMigrationAfterExistingFiles(t *testing.T) {
	for existing, want := range map[string]string{
		"":                               "000001_jobs",
		"0009_users.up.sql":              "0010_jobs",
		"3_users.sql":                    "4_jobs",
		"20260102150405_users.up.sql":    "2[0-9]*_jobs",
		"99991231235959_far_away.up.sql": "",
	} {
		t.Chdir(t.TempDir())
		if existing != "" {
			require.NoError(t, os.WriteFile(existing, nil, 0o600))
		}
		a := call(t, "", "init", "-dir", ".", "postgres")
		if want == "" {
			assert.Equal(t, exitUsage, a.code, a.errs)
			continue
		}
		require.Zero(t, a.code, a.errs)
		for _, suffix := range []string{".up.sql", ".down.sql"} {
			found, err := filepath.Glob(want + "_v1" + suffix)
			require.NoError(t, err)
			assert.Len(t, found, 1, "%s: %s", existing, a.out)
		}
	}
}

// The printed SQL creates tables that package outbox and the dead commands can use.
func TestInitOutbox_CreatesUsableTables(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("app.db", nil, 0o600))
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	up := mustCall(t, "init", "-tables", "outbox=events")
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	_, err = db.SQL().Exec(up)
	require.NoError(t, err)

	box := outbox.New(db, outbox.Standard("events"), outbox.Options{})
	tx, err := db.SQL().Begin()
	require.NoError(t, err)
	require.NoError(t, box.Record(t.Context(), sqlite.Tx(tx), settle.Message{To: "orders", Body: []byte("late")}))
	require.NoError(t, tx.Commit())
	_, err = db.SQL().Exec("UPDATE events_relay SET state = 'set aside', reason = 'no such exchange'")
	require.NoError(t, err)
	assert.Equal(t, "no such exchange", decodeAll[causeGroup](t, mustCall(t, "dead", "list", "-json", "outbox:events"))[0].Cause)
	assert.Equal(t, "1 dead letter redriven\n", mustCall(t, "dead", "redrive", "-all", "outbox:events"))
	assert.Empty(t, mustCall(t, "dead", "list", "-json", "outbox:events"))
}

func TestInit_CreatesTheTablesOfAnAppByDefault(t *testing.T) {
	t.Chdir(t.TempDir())
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	_, err = db.SQL().Exec(mustCall(t, "init", "sqlite"))
	require.NoError(t, err)
	assertNothingToMigrate(t, db, app.Config{})
}

func TestInit_RejectsTheFlagsOfSingleTables(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"-down", "-outbox", "-control"} {
		a := call(t, "", "init", flag, "sqlite")
		assert.Equal(t, exitUsage, a.code, flag)
		assert.Contains(t, a.errs, "not defined: "+flag+"; see settle init -help")
		assert.Empty(t, a.out, flag)
	}
}
