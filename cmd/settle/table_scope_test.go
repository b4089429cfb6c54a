package main

import (
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// assertNothingToMigrate checks that an app finds all its tables.
func assertNothingToMigrate[Q app.Queue](t *testing.T, db app.DB[Q], c app.Config) {
	t.Helper()
	var log strings.Builder
	c.Logger = slog.New(slog.NewTextHandler(&log, nil))
	require.NoError(t, app.New(db, c).Migrate(t.Context()))
	assert.NotContains(t, log.String(), "migrating a table")
}

func TestTablePrefix_CreatesTheTablesOfAnApp(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	mustCall(t, "-table-prefix", "a_", "migrate", "-tables", "all")
	assert.Equal(t, "a_inbox a_jobs a_jobs_batch_parts a_jobs_batches a_jobs_children a_jobs_steps a_outbox a_outbox_receipts a_outbox_relay a_schedules a_settle_control a_stored_schedules", sqliteTableNames(t, "app.db"))
	mustCall(t, "migrate", "-table-prefix", "settle_", "-table", "tasks")

	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	assertNothingToMigrate(t, db, app.Config{TablePrefix: "a_"})
	assertNothingToMigrate(t, db, app.Config{TablePrefix: "settle_", Table: sqlq.Jobs("tasks", "")})

	mustCall(t, "-table-prefix", "a_", "init", "-tables", "all", "-baseline", "-tool", "goose", "-dir", ".")
	files, err := os.ReadDir(".")
	require.NoError(t, err)
	for _, f := range files {
		if strings.HasSuffix(f.Name(), ".sql") {
			assert.Regexp(t, `^[0-9]+_a_`, f.Name())
		}
	}
	assert.Contains(t, mustCall(t, "-table-prefix", "a_", "init"), `"a_jobs"`)
	assert.Contains(t, mustCall(t, "-table-prefix", "a_", "init"), `"a_settle_control"`)
}

func TestTablePrefix_ReachesOnlyItsService(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	for _, prefix := range []string{"", "shop_", "billing_"} {
		t.Setenv("SETTLE_TABLE_PREFIX", prefix)
		mustCall(t, "migrate")
		require.Zero(t, call(t, prefix+"job", "publish", "-allow-unknown", "emails").code)
	}
	for _, name := range []string{"emails", "billing_jobs/emails"} {
		assert.Contains(t, mustCall(t, "tail", name), "billing_job")
	}
	for _, other := range []string{"jobs/emails", "shop_jobs/emails"} {
		call(t, "", "jobs", "cancel", "-yes", "-state", "ready", other)
	}
	for _, prefix := range []string{"", "shop_", "billing_"} {
		assert.Len(t, jobIDs(t, "-table-prefix", prefix, "jobs", "list", "-state", "ready", "emails"), 1, "no job of %q was cancelled", prefix)
	}

	mustCall(t, "pause", "emails")
	status := mustCall(t, "status")
	assert.Contains(t, status, "resume billing_jobs/emails")
	assert.NotContains(t, status, "shop_")
	assert.NotContains(t, mustCall(t, "status", "-table-prefix", "shop_"), "resume")
	assert.NotEqual(t, exitUsage, call(t, "", "schedules", "-forget", "cleanup").code, "there is one schedule table")
	t.Setenv("SETTLE_TABLE_PREFIX", "")
	assert.Contains(t, mustCall(t, "status", "-table-prefix", "billing_"), "settle -table-prefix billing_ resume billing_jobs/emails")
}

func TestTableScope_RejectsInvalidValues(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	for want, args := range map[string][]string{
		"or use -schema":       {"migrate", "-table-prefix", "billing."},
		"longer than 40":       {"-table-prefix", strings.Repeat("a", 41), "migrate"},
		"has a dot":            {"-schema", "billing.jobs", "migrate"},
		"a connection string ": {"-table-prefix", "postgres://app:s3cret@localhost/app", "jobs", "list"},
	} {
		result := call(t, "", args...)
		assert.Equal(t, exitUsage, result.code)
		assert.Contains(t, result.errs, want)
		assert.NotContains(t, result.errs, "s3cret")
	}
	assert.NoFileExists(t, "app.db")
}

func TestSchemaFlag_PlacesEveryTable(t *testing.T) {
	t.Run(sqltest.Postgres, func(t *testing.T) {
		url := sqltest.NewDatabase(t, sqltest.Postgres)
		_, schema, _ := strings.Cut(sqltest.NewDatabase(t, sqltest.Postgres), "search_path=")
		db, err := postgres.Open(url, postgres.Options{})
		require.NoError(t, err)
		defer db.Close()
		testSchemaFlag(t, db, url, schema)
	})
	t.Run(sqltest.MySQL, func(t *testing.T) {
		services.Extended(t)
		url := sqltest.NewDatabase(t, sqltest.MySQL)
		_, schema, _ := strings.Cut(sqltest.NewDatabase(t, sqltest.MySQL), ")/")
		db, err := mysql.Open(url, mysql.Options{})
		require.NoError(t, err)
		defer db.Close()
		testSchemaFlag(t, db, url, schema)
	})
}

func testSchemaFlag[Q app.Queue](t *testing.T, db app.DB[Q], url, schema string) {
	t.Setenv("SETTLE_URL", url)
	for _, command := range [][]string{{"migrate"}, {"init", "-tables", "all"}} {
		result := call(t, "", append(command, "-table", schema+".x")...)
		assert.Zero(t, result.code, result.errs)
		assert.Contains(t, result.errs, "but not schedules and settle_control")
		assert.Contains(t, result.errs, "pass -schema "+schema)
	}
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM schedules"), "that form still uses the default schema")

	t.Setenv("SETTLE_SCHEMA", schema)
	t.Setenv("SETTLE_TABLE_PREFIX", "billing_")
	assert.NotContains(t, call(t, "", "migrate").errs, "warning")
	table := sqlq.Jobs("jobs", "")
	table.Schema = schema
	assertNothingToMigrate(t, db, app.Config{TablePrefix: "billing_", Table: table})

	require.Zero(t, call(t, "job", "publish", "-allow-unknown", "emails").code)
	mustCall(t, "pause", "emails")
	assert.Contains(t, mustCall(t, "status"), "resume "+schema+":billing_jobs/emails")
	assert.Contains(t, call(t, "", "schedules").errs, "no schedules")
	assert.NotContains(t, call(t, "", "queues").errs, "other queue tables")
}

func TestTablePrefix_IsSuggestedForAnApplicationsTable(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	mustCall(t, "-table-prefix", "shop_", "migrate")
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	sqltest.Exec(t, db.Database(), "CREATE TABLE jobs (id integer PRIMARY KEY, title text)")
	for _, command := range [][]string{{"queues"}, {"jobs", "causes"}, {"dead", "list", "emails.dead"}} {
		assert.Contains(t, call(t, "", command...).errs, "-table-prefix", command)
	}
}

func TestTablePrefix_IsRepeatedInSuggestedCommands(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	mustCall(t, "-table-prefix", "shop_", "migrate")
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	b, err := batch.New(db.Queue(sqlq.Jobs("shop_jobs", "emails")), batch.Options{}).Create(t.Context())
	require.NoError(t, err)
	require.NoError(t, b.Publish(t.Context(), make([]settle.Message, shownPending+1)...))
	require.NoError(t, db.Queue(sqlq.Jobs("shop_jobs", "emails.dead")).Publish(t.Context(), settle.Message{}))

	for want, args := range map[string][]string{
		"batches members -state pending": {"batches", "show", b.ID()},
		"batches close":                  {"batches", "show", b.ID()},
		"batches list -parent":           {"batches", "members", "-state", "failed", b.ID()},
		"jobs list -state dead emails":   {"jobs", "list", "emails.dead"},
	} {
		result := call(t, "", append([]string{"-table-prefix", "shop_"}, args...)...)
		assert.Contains(t, result.errs, "settle -table-prefix shop_ "+want)
	}
}
