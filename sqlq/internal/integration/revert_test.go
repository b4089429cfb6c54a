package integration_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
)

// runScript runs statements on one connection, and stops at the first error.
func runScript(t *testing.T, db *engine.Database, statements []string) error {
	conn, err := db.DB.Conn(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close()) }()
	for _, text := range statements {
		if _, err := conn.Exec(t.Context(), text); err != nil {
			return err
		}
	}
	return nil
}

// assertRevertKeeps applies and reverts a step whose table exists. SQLite cannot skip a statement, so
// its Down fails.
func assertRevertKeeps(t *testing.T, db *engine.Database, step sqlq.Migration, table string) {
	t.Helper()
	up, down := step.Resumable()
	for _, script := range [][2][]string{{step.Up, step.Down}, {up, down}} {
		require.NoError(t, runScript(t, db, script[0]), table)
		err := runScript(t, db, script[1])
		if db.Dialect.Name() == sqltest.SQLite {
			assert.ErrorContains(t, err, "this migration did not create table "+table)
		} else {
			assert.NoError(t, err, table)
		}
		require.NotEmpty(t, sqltest.DescribeTable(t, db, table), "%s was dropped", table)
	}
}

func TestDown_KeepsACustomTable(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		sqltest.Exec(t, db, "CREATE TABLE payments (id integer PRIMARY KEY, body text, amount integer)")
		sqltest.Exec(t, db, "INSERT INTO payments VALUES (1, 'a', 4200)")
		table := sqlq.Table{Name: "payments", ID: "id", Payload: "body", Form: sqlq.AdvisoryLock{Key: "{id}"}}
		assertRevertKeeps(t, db, engine.NewQueue(db, table).Migrations()[0], "payments")
		assert.Equal(t, 4200, sqltest.One[int](t, db, "SELECT amount FROM payments"))
	})
}

func TestDown_DropsOnlyTheTablesThatUpCreated(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		a := app.New(plainDB{db: db}, app.Config{Logger: sqltest.Quiet})
		jobs := engine.NewQueue(db, sqlq.Jobs("jobs", "main"))
		sets := append(a.Migrations(),
			outbox.New(jobs, outbox.Standard("outbox"), outbox.Options{}).Migrations(),
			inbox.New[any](plainDB{db: db}, inbox.Options{Consumer: "billing"}).Migrations())
		creations := slices.DeleteFunc(slices.Concat(append(sets, jobs.Migrations().Baseline(16))...), func(m sqlq.Migration) bool {
			return !strings.HasPrefix(m.Up[0], "CREATE TABLE")
		})
		require.GreaterOrEqual(t, len(creations), 10)
		tableOf := func(step sqlq.Migration) string { return strings.TrimSuffix(step.Name, "_baseline") }

		for _, step := range creations {
			require.NoError(t, runScript(t, db, slices.Concat(step.Up, step.Up, step.Down, step.Down)), step.Name)
			assert.Empty(t, sqltest.DescribeTable(t, db, tableOf(step)), step.Name)
		}

		require.NoError(t, db.Migrate(t.Context(), sets...))
		for _, step := range creations {
			assertRevertKeeps(t, db, step, tableOf(step))
		}
	})
}

func TestDown_KeepsACopyOfATableThatUpCreated(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		require.NoError(t, runScript(t, db, engine.NewQueue(db, sqlq.Standard("jobs", "main")).Migrations()[0].Up))
		sqltest.Exec(t, db, map[string]string{
			"postgres": "CREATE TABLE copied (LIKE jobs INCLUDING ALL)",
			"mysql":    "CREATE TABLE copied LIKE jobs",
			"sqlite":   "ALTER TABLE jobs RENAME TO copied",
		}[db.Dialect.Name()])
		assertRevertKeeps(t, db, engine.NewQueue(db, sqlq.Standard("copied", "main")).Migrations()[0], "copied")
	})
}
