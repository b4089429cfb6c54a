//go:build !basic

package migrations

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

const foreignTable = "a different table already has this name"

// applicationColumns holds the columns of an application's tables, in addition to id. They include
// those that settle's steps index or drop.
var applicationColumns = map[string]string{
	"jobs":             "queue payload retry_after created_at unique_key expires_at snoozes priority processed_at result steps batch_id",
	"jobs_batches":     "name state parent_id finished_at",
	"jobs_batch_parts": "batch_id queue",
	"outbox":           "payload processed_at",
	"outbox_receipts":  "record_id",
	"outbox_relay":     "state due_at unique_key expires_at",
	"inbox":            "consumer",
	"schedules":        "name last_at",
	"settle_control":   "parent state",
}

// createApplicationTables creates a table with one row under each of settle's names.
func (h *home) createApplicationTables() {
	var all []string
	for name, list := range applicationColumns {
		columns := strings.Fields(list)
		all = append(all,
			"CREATE TABLE "+name+" (id integer PRIMARY KEY, "+strings.Join(columns, " integer DEFAULT 1, ")+" integer DEFAULT 1)",
			"INSERT INTO "+name+" (id) VALUES (1)")
	}
	h.run(all...)
	h.run("CREATE INDEX jobs_unique ON jobs (queue)", "CREATE INDEX jobs_batch ON jobs (batch_id)")
}

// script is one direction of a step in one form.
type script struct {
	name       string
	statements []string
}

func scriptsOf(step sqlq.Migration) []script {
	up, down := gooseStatements(step)
	files := step.Files(sqlq.GolangMigrate)
	return []script{
		{"plain up", step.Up},
		{"plain down", step.Down},
		{"goose up", up},
		{"goose down", down},
		{"golang-migrate up", []string{files[0].Text}},
		{"golang-migrate down", []string{files[1].Text}},
	}
}

func TestSteps_RejectAnApplicationTable(t *testing.T) {
	ranked := standardTable
	ranked.Priority = "priority"
	ranked.ProcessedAt = "processed_at"
	eachDatabase(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		h.createApplicationTables()
		before := h.schema()
		steps := slices.Concat(
			combine(t, h.allTables()...),
			h.queue(ranked).Migrations().After(6),
			h.queue(fifo(jobsTable)).Migrations().After(6),
			h.queue(jobsTable).Migrations().Baseline(16),
			h.outbox().Migrations().Baseline(5),
		)
		for _, step := range steps {
			for _, s := range scriptsOf(step) {
				text := strings.Join(s.statements, "")
				if strings.HasSuffix(strings.TrimSuffix(text, ";\n"), "SELECT 1") {
					continue
				}
				if step.NoTransaction && (s.name == "plain up" || s.name == "golang-migrate up") {
					continue // a concurrent index build must be the only statement
				}
				var err error
				for _, statement := range s.statements {
					if _, err = h.db.ExecContext(t.Context(), statement); err != nil {
						break
					}
				}
				require.ErrorContains(t, err, foreignTable, "%d %s: %s", step.Version, step.Name, s.name)
				require.ErrorContains(t, err, "app.Config.TablePrefix or -table-prefix")
			}
		}
		assert.Equal(t, before, h.schema())
		for name := range applicationColumns {
			assert.Equal(t, 1, sqltest.One[int](t, h.standard.Database(), "SELECT count(*) FROM "+name), name)
		}
	})
}

// The operator forces the version of the failed step, and reverts it.
func TestTools_KeepAnApplicationTable(t *testing.T) {
	eachDatabase(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		h.run("CREATE TABLE schedules (id integer, name text)", "INSERT INTO schedules VALUES (1, 'weekly')")
		steps := h.allTables()[4]

		m := newMigrate(t, kind, h.db, steps)
		assert.ErrorContains(t, m.Up(), foreignTable)
		require.NoError(t, m.Force(1))
		assert.ErrorContains(t, m.Down(), foreignTable)
		h.run("DROP TABLE settle_migrations")

		provider := h.goose(h.db, steps)
		_, err := provider.Up(t.Context())
		assert.ErrorContains(t, err, foreignTable)
		h.run("INSERT INTO settle_migrations (version_id, is_applied) VALUES (1, true)")
		_, err = provider.Down(t.Context())
		assert.ErrorContains(t, err, foreignTable)

		assert.Equal(t, "weekly", sqltest.One[string](t, h.standard.Database(), "SELECT name FROM schedules"))
	})
}

func TestSteps_RevertAMissingTable(t *testing.T) {
	eachDatabase(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		for _, step := range combine(t, h.allTables()...) {
			_, down := step.Resumable()
			altersTable := strings.Contains(sqlq.SQL(down), "ALTER TABLE")
			if !altersTable || kind == sqltest.MySQL || kind == sqltest.MariaDB {
				assert.NoError(t, h.session(down, false), step.Name)
			}
		}
		assert.Empty(t, h.schema())
	})
}

func TestSteps_UpgradeACustomTable(t *testing.T) {
	table := sqlq.Table{Name: "jobs", ID: "job_id", Payload: "body", Attempt: "try", Snoozes: "snoozes", Form: sqlq.AdvisoryLock{Key: "{job_id}"}}
	eachDatabase(t, func(t *testing.T, kind string) {
		h := newHome(t, kind)
		h.run("CREATE TABLE jobs (job_id bigint PRIMARY KEY, body text, try integer, tenant text)")
		before := h.schema()
		tool, toVersion1 := toolFor(t, kind, sqlq.Goose, h.db, h.queue(table).Migrations(), 1)
		require.NoError(t, tool.up())
		h.run("SELECT t.snoozes FROM jobs AS t")
		require.NoError(t, toVersion1())
		assert.Equal(t, before, h.schema())
	})
}

// A renamed table keeps its index names, which are unique in the schema.
func TestSteps_KeepTheIndexesOfAnotherTable(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.SQLite} {
		t.Run(kind, func(t *testing.T) {
			h := newHome(t, kind)
			db := h.standard.Database()
			all := combine(t, h.queue(jobsTable).Migrations(), h.queue(fifo(jobsTable)).Migrations().AddedAfter(11600116))
			require.NoError(t, h.up(sqlq.Goose, h.db, all))
			h.run("ALTER TABLE jobs RENAME TO archive")
			require.NoError(t, h.migrate(all))
			before := sqltest.DescribeTable(t, db, "archive")

			for _, step := range all {
				for _, s := range scriptsOf(step) {
					if !strings.HasSuffix(s.name, "down") || !strings.Contains(sqlq.SQL(s.statements), "DROP INDEX") {
						continue
					}
					if err := h.session(s.statements, false); kind == sqltest.SQLite {
						assert.ErrorContains(t, err, "does not belong to table jobs", "%s: %s", step.Name, s.name)
					} else {
						assert.NoError(t, err, "%s: %s", step.Name, s.name)
					}
				}
			}
			assert.Equal(t, before, sqltest.DescribeTable(t, db, "archive"))
		})
	}
}

func TestDiff_KeepsTheIndexesOfAnotherTable(t *testing.T) {
	t.Parallel()
	other := newHome(t, sqltest.Postgres)
	other.createApplicationTables()
	h := newHome(t, sqltest.Postgres)
	h.run(h.standard.Migrations()[0].Up...)
	h.run("CREATE TABLE archive (id integer)", "CREATE INDEX jobs_claim_waiting_priority ON archive (id)")

	_, both := open(t, sqltest.Postgres, h.at+","+other.postgresSchema())
	h.standard = both
	statements := sqltest.DiffStatements(t, h.queue(jobsTable))
	assert.NotContains(t, sqlq.SQL(statements), "DROP")
	h.run(statements...)
	assert.Empty(t, sqltest.DiffStatements(t, h.queue(jobsTable)))
}

func TestSteps_CreateATableThatHidesAnotherOnTheSearchPath(t *testing.T) {
	t.Parallel()
	other := newHome(t, sqltest.Postgres)
	other.createApplicationTables()
	before := other.schema()
	h := newHome(t, sqltest.Postgres)
	h.db, _ = open(t, sqltest.Postgres, h.at+","+other.postgresSchema())

	all := combine(t, h.allTables()...)
	tool, _ := toolFor(t, h.kind, sqlq.Goose, h.db, all, 0)
	require.NoError(t, tool.up())
	require.NoError(t, tool.down())
	assert.ErrorContains(t, h.session(all[0].Down, false), foreignTable)
	assert.Equal(t, before, other.schema())
}

// SQLite would read the missing column as a string, which is never NULL.
func TestSteps_RepeatedDownKeepsWaitingJobs(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.SQLite)
	require.NoError(t, h.standard.CreateTable(t.Context()))
	sqltest.Publish(t, h.standard, "waiting")
	step := h.queue(jobsTable).Migrations().After(6)[0]
	assert.ErrorContains(t, h.session(step.Down, false), "no such column")
	assert.Equal(t, 1, sqltest.One[int](t, h.standard.Database(), "SELECT count(*) FROM jobs"))
}

// A transaction that has only read fails at its first write if a worker is writing, without waiting.
func TestSteps_TakeTheWriteLockFirstOnSQLite(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.SQLite)
	require.NoError(t, h.standard.CreateTable(t.Context()))
	tx, err := h.db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer tx.Rollback()
	_, err = tx.Exec(h.standard.Migrations()[1].Up[0])
	require.NoError(t, err)
	assert.ErrorContains(t, h.session([]string{"BEGIN IMMEDIATE"}, false), "database is locked")
}

func TestSteps_GuardATableInAnAttachedDatabase(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.SQLite)
	table := jobsTable
	table.Schema = "side"
	steps := h.queue(table).Migrations()
	all := []string{"ATTACH ':memory:' AS side", "CREATE TABLE main.jobs (id integer)"}
	for _, step := range steps {
		all = append(all, step.Up...)
	}
	for _, step := range slices.Backward(steps) {
		all = append(all, step.Down...)
	}
	h.run(all...)

	foreign := []string{"ATTACH ':memory:' AS side", "CREATE TABLE side.jobs (id integer)"}
	assert.ErrorContains(t, h.session(append(foreign, steps[0].Down...), false), foreignTable)
}

func TestSteps_KeepTheSessionSettingsOnMySQL(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			h := newHome(t, kind)
			h.db.SetMaxOpenConns(1)
			for _, text := range slices.Concat([]string{"SET optimizer_switch = 'index_merge=off'"}, h.standard.Migrations()[0].Up) {
				_, err := h.db.Exec(text)
				require.NoError(t, err)
			}
			var switches string
			require.NoError(t, h.db.QueryRow("SELECT @@optimizer_switch").Scan(&switches))
			assert.Contains(t, switches, "index_merge=off")
		})
	}
}

func TestCombine_SkipsEqualStepsOfQueuesWithOtherColumns(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.SQLite)
	noCause := standardTable
	noCause.Cause = ""
	var versions []int
	for _, step := range combine(t, h.standard.Migrations(), h.queue(noCause).Migrations()) {
		versions = append(versions, step.Version)
	}
	assert.Equal(t, []int{10100101, 10100201, 10200102, 10300103, 10400104, 10500105, 10600106}, versions)
}
