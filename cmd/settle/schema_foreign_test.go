package main

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
)

// eachEmptyDatabase runs a test with a new database of each kind, and its URL.
func eachEmptyDatabase(t *testing.T, test func(t *testing.T, url string, db *engine.Database)) {
	prefixes := map[string]string{sqltest.SQLite: "sqlite:", sqltest.Postgres: "", sqltest.MySQL: "mysql:", sqltest.MariaDB: "mysql:"}
	for kind, prefix := range prefixes {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			url := prefix + sqltest.NewDatabase(t, kind)
			db, end, err := openForMigration(url)
			require.NoError(t, err)
			defer func() { assert.NoError(t, end()) }()
			sqltest.Exec(t, db, "SELECT 1") // creates the SQLite file
			test(t, url, db)
		})
	}
}

// runScript runs the output of settle init up to its first error.
func runScript(t *testing.T, db *engine.Database, script string) error {
	for statement := range strings.SplitSeq(strings.TrimSpace(script), ";\n") {
		if _, err := db.DB.Exec(t.Context(), statement); err != nil {
			return err
		}
	}
	return nil
}

func TestInit_RejectsAnApplicationTable(t *testing.T) {
	eachEmptyDatabase(t, func(t *testing.T, url string, db *engine.Database) {
		for table, item := range map[string]string{
			"jobs": "queue", "settle_control": "control", "events": "outbox=events", "orders_relay": "outbox=orders", "schedules": "schedule",
		} {
			args := []string{"-url", url, "init", "-baseline", "-tables", item}
			creation := regexp.MustCompile(`^[0-9]+_` + table + `_(baseline_)?v[0-9]+\.`)
			var scripts []string
			for _, path := range strings.Fields(mustCall(t, append(args, "-dir", t.TempDir())...)) {
				if creation.MatchString(filepath.Base(path)) {
					scripts = append(scripts, migrationText(t, path))
				}
			}
			require.Len(t, scripts, 2, table)
			require.NoError(t, runScript(t, db, scripts[0]), table)
			require.NoError(t, runScript(t, db, scripts[1]), table)
			require.NoError(t, runScript(t, db, scripts[1]), "%s is missing", table)
			scripts = append(scripts, mustCall(t, args...))

			sqltest.Exec(t, db, "CREATE TABLE "+table+" (id integer, queue integer, retry_after integer, unique_key integer, payload text)")
			before := sqltest.DescribeTable(t, db, table)
			for _, script := range scripts {
				assert.ErrorContains(t, runScript(t, db, script), "a different table already has this name: "+table)
			}
			assert.Equal(t, before, sqltest.DescribeTable(t, db, table))
		}
	})
}

func TestCommands_NameThePrefixForAnApplicationTable(t *testing.T) {
	url := "sqlite:" + filepath.Join(t.TempDir(), "app.db")
	db, end, err := openForMigration(url)
	require.NoError(t, err)
	defer func() { assert.NoError(t, end()) }()
	sqltest.Exec(t, db, "CREATE TABLE jobs (id integer PRIMARY KEY, queue text, payload text)")
	sqltest.Exec(t, db, "INSERT INTO jobs VALUES (1, 'main', 'report')")
	sqltest.Exec(t, db, "CREATE TABLE schedules (id integer, name text)")

	for _, args := range [][]string{{"migrate"}, {"schedules", "-forget", "entry", "schedules"}} {
		result := call(t, "", append([]string{"-url", url}, args...)...)
		assert.NotZero(t, result.code, args)
		assert.Contains(t, result.errs, "-table-prefix", args)
	}

	// The table may be a custom queue table, so the command only warns.
	assert.Contains(t, call(t, "", "-url", url, "jobs", "cancel", "-dry-run", "main", "1").errs, "-table-prefix")
	assert.NotContains(t, call(t, "", "-url", url, "-column", "Attempt=", "jobs", "cancel", "-dry-run", "main", "1").errs, "-table-prefix")
}
