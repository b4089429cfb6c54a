//go:build !basic

package migrations

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"slices"
	"strings"
	"testing"

	"github.com/golang-migrate/migrate/v4"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// Each step is cut off after its first statement, then after its second, and so on. The result must
// equal that of a database that ran the step once.
func TestSteps_ResumeAfterEveryStatement(t *testing.T) {
	eachDatabase(t, func(t *testing.T, kind string) {
		interrupted := newHome(t, kind)
		reference := newHome(t, kind)
		all := combine(t, interrupted.allTables()...)
		check := func(step sqlq.Migration, plain, statements []string) {
			for n := range statements {
				// SQLite cannot add or drop a column conditionally. It relies on the tool's transaction.
				rollBack := kind == sqltest.SQLite && strings.Contains(sqlq.SQL(statements), " COLUMN ")
				require.NoError(t, interrupted.session(statements[:n+1], rollBack), "%s, cut off after statement %d", step.Name, n+1)
			}
			require.NoError(t, interrupted.session(statements, false), step.Name)
			require.NoError(t, reference.session(plain, false), step.Name)
			require.Equal(t, reference.schema(), interrupted.schema(), step.Name)
		}
		for _, step := range all {
			up, _ := gooseStatements(step)
			check(step, step.Up, up)
		}
		for _, step := range slices.Backward(all) {
			_, down := gooseStatements(step)
			check(step, step.Down, down)
		}
		assert.Empty(t, interrupted.schema())
	})
}

// gooseStatements returns the statements in a step's file.
func gooseStatements(step sqlq.Migration) (up, down []string) {
	_, text, _ := strings.Cut(step.Files(sqlq.Goose)[0].Text, "-- +goose Up\n")
	upText, downText, _ := strings.Cut(text, "\n-- +goose Down\n")
	return sqltest.Statements(upText), sqltest.Statements(downText)
}

// session runs statements on one connection, and then closes it.
func (h *home) session(statements []string, rollBack bool) error {
	conn, err := h.db.Conn(h.t.Context())
	if err != nil {
		return err
	}
	defer conn.Raw(func(any) error { return driver.ErrBadConn })
	if rollBack {
		statements = slices.Concat([]string{"BEGIN"}, statements, []string{"ROLLBACK"})
	}
	for _, text := range statements {
		if _, err := conn.ExecContext(h.t.Context(), text); err != nil {
			return err
		}
	}
	return nil
}

// holdTable opens a transaction that has written to the job table, and returns a function that ends
// it.
func (h *home) holdTable() (release func()) {
	tx, err := h.db.BeginTx(h.t.Context(), nil)
	require.NoError(h.t, err)
	_, err = tx.Exec("DELETE FROM jobs WHERE id = 0")
	require.NoError(h.t, err)
	return func() { require.NoError(h.t, tx.Rollback()) }
}

// withLockTimeout returns a pool whose statements wait only briefly for locks.
func (h *home) withLockTimeout() *sql.DB {
	name := "mysql"
	dsn := h.at + "?multiStatements=true&parseTime=true&lock_wait_timeout=1"
	if h.kind == sqltest.Postgres {
		name = "pgx"
		dsn = h.at + "&lock_timeout=50"
	}
	db, err := sql.Open(name, dsn)
	require.NoError(h.t, err)
	h.t.Cleanup(func() { _ = db.Close() })
	return db
}

// A lock timeout stops a concurrent build after it has created its index, which is then invalid.
func TestGoose_ResumesAfterLockTimeoutsOnPostgres(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	all := h.queue(jobsTable).Migrations()
	patient := h.goose(h.db, all)
	impatient := h.goose(h.withLockTimeout(), all)
	// interrupt runs one step while a transaction is open, and again afterwards if it has failed.
	interrupt := func(step, again func(context.Context) error) (failed bool) {
		release := h.holdTable()
		err := step(t.Context())
		release()
		if err != nil {
			require.ErrorContains(t, err, "lock timeout")
			require.NoError(t, again(t.Context()))
		}
		return err != nil
	}
	_, err := patient.UpByOne(t.Context())
	require.NoError(t, err)
	for _, step := range all[1:] {
		failed := interrupt(withoutResult(impatient.UpByOne), withoutResult(patient.UpByOne))
		assert.True(t, failed || step.Version == 12, "step %d did not time out", step.Version) // 12 repeats 8
		assert.Zero(t, h.invalidIndexes(), "after step %d", step.Version)
	}
	assert.Empty(t, sqltest.DiffStatements(t, h.queue(jobsTable)))
	for _, step := range slices.Backward(all) {
		interrupt(withoutResult(impatient.Down), withoutResult(patient.Down))
		assert.Zero(t, h.invalidIndexes(), "after reverting step %d", step.Version)
	}
	assert.Empty(t, h.schema())
}

func withoutResult[T any](f func(context.Context) (T, error)) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := f(ctx)
		return err
	}
}

func (h *home) invalidIndexes() int {
	return sqltest.One[int](h.t, h.standard.Database(), "SELECT count(*) FROM pg_index WHERE indrelid = to_regclass('jobs') AND NOT indisvalid")
}

// clearDirty prepares golang-migrate to repeat a failed Up, as docs/migrations.md describes.
func clearDirty(m *migrate.Migrate, all sqlq.Migrations) error {
	version, dirty, err := m.Version()
	if !dirty {
		return err
	}
	at := slices.IndexFunc(all, func(s sqlq.Migration) bool { return s.Version == int(version) })
	if at == 0 {
		return m.Force(-1)
	}
	if !all[at].NoTransaction {
		return m.Force(all[at-1].Version)
	}
	if err := m.Force(int(version)); err != nil {
		return err
	}
	return m.Steps(-1)
}

// timeOut makes the next step of golang-migrate fail with a lock timeout.
func (h *home) timeOut(impatient *migrate.Migrate) {
	release := h.holdTable()
	defer release()
	require.ErrorContains(h.t, impatient.Steps(1), "timeout")
}

func TestGolangMigrate_ResumesAfterLockTimeoutsOnPostgres(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	all := h.queue(jobsTable).Migrations()
	patient := newMigrate(t, h.kind, h.db, all)
	impatient := newMigrate(t, h.kind, h.withLockTimeout(), all)
	require.NoError(t, patient.Steps(1))
	for _, step := range all[1:] {
		if step.Version != 12 { // it repeats step 8, and waits for nothing
			h.timeOut(impatient)
			require.NoError(t, clearDirty(patient, all))
		}
		require.NoError(t, patient.Steps(1))
		assert.Zero(t, h.invalidIndexes(), "after step %d", step.Version)
	}
	assert.Empty(t, sqltest.DiffStatements(t, h.queue(jobsTable)))
}

// The operator forces the previous version without reverting the failed index step.
func TestGolangMigrate_NeverAcceptsAnInvalidIndex(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	all := h.queue(jobsTable).Migrations()
	patient := newMigrate(t, h.kind, h.db, all)
	impatient := newMigrate(t, h.kind, h.withLockTimeout(), all)
	for _, version := range []int{4, 8, 10, 16} {
		require.NoError(t, patient.Migrate(uint(version-1)))
		assert.Zero(t, h.invalidIndexes(), "before step %d", version)
		h.timeOut(impatient)
		require.NoError(t, patient.Force(version-1))
	}
	assert.ErrorContains(t, patient.Up(), "already exists", "no later step can rebuild the last index")
	require.NoError(t, clearDirty(patient, all))
	require.NoError(t, patient.Up())
	assert.Empty(t, sqltest.DiffStatements(t, h.queue(jobsTable)))
}

// An earlier run has added the first column of step 13. The next run times out, and the third finishes.
func TestTools_ResumeAPartialStepOnMySQL(t *testing.T) {
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		for name, format := range formats {
			t.Run(kind+"/"+name, func(t *testing.T) {
				t.Parallel()
				h := newHome(t, kind)
				all := h.queue(jobsTable).Migrations()
				require.NoError(t, h.up(format, h.db, all[:12]))
				up, _ := all[12].Resumable()
				second := slices.IndexFunc(up, func(text string) bool {
					return strings.Contains(text, "ADD COLUMN `history`") && strings.Contains(text, " COMMENT ")
				})
				require.NoError(t, h.session(up[:second], false))

				release := h.holdTable()
				err := h.up(format, h.withLockTimeout(), all)
				release()
				require.ErrorContains(t, err, "Lock wait timeout")

				if format == sqlq.GolangMigrate {
					require.NoError(t, clearDirty(newMigrate(t, kind, h.db, all), all))
				}
				require.NoError(t, h.up(format, h.db, all))
				assert.Empty(t, sqltest.DiffStatements(t, h.queue(jobsTable)))
			})
		}
	}
}

// With this option, golang-migrate splits a file at every semicolon, also inside a string.
func TestGolangMigrate_RunsInMultiStatementMode(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	m := newMultiStatementMigrate(t, h.db, h.queue(jobsTable).Migrations())
	require.NoError(t, m.Up())
	assert.Empty(t, sqltest.DiffStatements(t, h.queue(jobsTable)))
	require.NoError(t, m.Down())
}

// The names need quoting in the statements that look for an invalid index.
func TestVerification_RefusesToLockALargeTable(t *testing.T) {
	t.Parallel()
	h := newHome(t, sqltest.Postgres)
	table := standardTable
	table.Name = `it's "100%"; a\b`
	quoted := h.standard.Database().Dialect.Quote(table.Name)
	steps := h.queue(table).Migrations()
	require.NoError(t, h.up(sqlq.Goose, h.db, steps[:3]))
	require.NoError(t, h.session([]string{
		"ALTER TABLE " + quoted + " SET (fillfactor = 10)", // one row per page
		"INSERT INTO " + quoted + " (queue, payload, unique_key) SELECT 'main', repeat('x', 900)::bytea, 'same' FROM generate_series(1, 4200)",
	}, false))
	require.ErrorContains(t, h.session(steps[3].Up, false), "could not create unique index")

	next, _ := steps[4].Resumable()
	assert.ErrorContains(t, h.session(next, false), "run REINDEX INDEX CONCURRENTLY")

	require.NoError(t, h.session([]string{"DELETE FROM " + quoted}, false))
	require.NoError(t, h.up(sqlq.Goose, h.db, steps))
	assert.Empty(t, sqltest.DiffStatements(t, h.queue(table)))
}
