package sqltest

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// describeTable describes a table with one line for each column, index and option. The lines are
// sorted, so the order of columns does not matter.
func describeTable(t testing.TB, db *engine.Database, table string) []string {
	t.Helper()
	query := ""
	switch db.Dialect.Name() {
	case "postgres":
		query = `WITH c AS (SELECT c.* FROM pg_class AS c WHERE c.oid = to_regclass('` + db.Dialect.Quote(table) + `'))
			SELECT concat_ws(' ', a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull, a.attidentity, pg_get_expr(d.adbin, d.adrelid))
			FROM c JOIN pg_attribute AS a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped LEFT JOIN pg_attrdef AS d ON d.adrelid = c.oid AND d.adnum = a.attnum
			UNION ALL SELECT concat_ws(' ', pg_get_indexdef(i.indexrelid), i.indisvalid) FROM c JOIN pg_index AS i ON i.indrelid = c.oid
			UNION ALL SELECT unnest(c.reloptions) FROM c`
	case "mysql":
		in := "DATABASE() AND TABLE_NAME = '" + table + "'"
		query = `SELECT CONCAT_WS(' ', COLUMN_NAME, COLUMN_TYPE, IS_NULLABLE, COLUMN_DEFAULT, EXTRA, COLLATION_NAME) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = ` + in + `
			UNION ALL SELECT CONCAT_WS(' ', INDEX_NAME, NON_UNIQUE, SEQ_IN_INDEX, COLUMN_NAME, COLLATION) FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = ` + in
	case "sqlite":
		query = `SELECT name || ' ' || type || ' ' || "notnull" || ' ' || coalesce(dflt_value, '') || ' ' || pk FROM pragma_table_xinfo('` + table + `')
			UNION ALL SELECT m.sql FROM pragma_index_list('` + table + `') AS i JOIN sqlite_master AS m ON m.name = i.name AND m.sql IS NOT NULL`
	}
	rows, err := db.DB.Query(t.Context(), query)
	require.NoError(t, err, query)
	var all []string
	for rows.Next() {
		var line string
		require.NoError(t, rows.Scan(&line))
		all = append(all, strings.Replace(line, " IF NOT EXISTS", "", 1))
	}
	require.NoError(t, rows.Err())
	require.NoError(t, rows.Close())
	slices.Sort(all) // independent of the server's collation
	return all
}

// DescribeTable describes a table in sorted lines, one for each column, index and option.
func DescribeTable(t testing.TB, db *engine.Database, table string) []string {
	return describeTable(t, db, table)
}

func run(t testing.TB, db *engine.Database, statements []string) {
	t.Helper()
	for _, text := range statements {
		Exec(t, db, text)
	}
}

// revert reverts steps whose changes were made without them. A step keeps a table that it has not created,
// so revert drops that itself.
func revert(t testing.TB, db *engine.Database, steps sqlq.Migrations) {
	t.Helper()
	for _, s := range slices.Backward(steps) {
		if strings.HasPrefix(s.Up[0], "CREATE TABLE") {
			Exec(t, db, "DROP TABLE "+db.Dialect.Quote(s.Name))
		} else {
			run(t, db, s.Down)
		}
	}
}

// MigrationSuite describes how a package creates and migrates its tables.
type MigrationSuite struct {
	Tables     []string
	Create     func() error
	Migrations sqlq.Migrations
	Diff       func() (string, error) // nil if the package has no Diff
}

// Run tests the migrations in a database that does not have the tables yet. They must produce
// the same schema as Create, and each must be reversible. From every version, the statements of
// Diff must produce the newest schema.
func (m *MigrationSuite) Run(t *testing.T, db *engine.Database) {
	shape := func() (all [][]string) {
		for _, name := range m.Tables {
			all = append(all, describeTable(t, db, name))
		}
		return all
	}
	m.start(t, db)
	newest := shape()
	for _, name := range slices.Backward(m.Tables) {
		Exec(t, db, "DROP TABLE "+db.Dialect.Quote(name))
	}
	before := [][][]string{shape()}
	for _, s := range m.Migrations {
		run(t, db, s.Up)
		before = append(before, shape())
	}
	require.Equal(t, newest, shape(), "The migrations and CreateTable produce different tables. Add a migration; for a column, add its role to schema.AddedRoles")
	for n := len(m.Migrations); n >= 0; n-- {
		if m.Diff != nil {
			run(t, db, m.diff(t))
			require.Equal(t, newest, shape(), "schema after %d migrations and Diff", n)
			require.Empty(t, m.diff(t))
			revert(t, db, m.Migrations[n:])
		}
		require.Equal(t, before[n], shape(), "back to %d migrations", n)
		if n > 0 {
			run(t, db, m.Migrations[n-1].Down)
		}
	}
}

// start calls Create concurrently, as processes that start together do. It then checks that a
// later call runs no CREATE statement.
func (m *MigrationSuite) start(t *testing.T, db *engine.Database) {
	errs := make(chan error, 3)
	for range cap(errs) {
		go func() { errs <- m.Create() }()
	}
	for range cap(errs) {
		require.NoError(t, <-errs)
	}
	durable := db.Durable
	db.Durable = noCreateDB{durable}
	defer func() { db.Durable = durable }()
	require.NoError(t, m.Create())
}

// noCreateDB wraps a database so that CREATE statements in transactions fail.
type noCreateDB struct{ engine.DB }

func (d noCreateDB) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := d.DB.Conn(ctx)
	return noCreateConn{conn}, err
}

type noCreateConn struct{ engine.Conn }

func (c noCreateConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	return noCreateTx{tx}, err
}

type noCreateTx struct{ engine.Tx }

func (x noCreateTx) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	if strings.HasPrefix(sql, "CREATE") {
		return 0, fmt.Errorf("unexpected CREATE for an existing object, which another role may own: %s", sql)
	}
	return x.Tx.Exec(ctx, sql, args...)
}

func (m *MigrationSuite) diff(t *testing.T) []string {
	text, err := m.Diff()
	require.NoError(t, err)
	return Statements(text)
}

// Statements splits the output of [sqlq.SQL] into statements.
func Statements(text string) []string {
	if text == "" {
		return nil
	}
	return strings.Split(strings.TrimSuffix(text, ";\n"), ";\n\n")
}

// CompareMigrations compares migrations with the files in dir. The numbered files hold the released
// Up and Down, and resumable.sql holds what tools run. -update writes new numbered files and
// resumable.sql.
func CompareMigrations(t *testing.T, dir string, all sqlq.Migrations) {
	var plain sqlq.Migrations
	var resumable strings.Builder
	for _, m := range all {
		plain = append(plain, sqlq.Migration{Version: m.Version, Name: m.Name, Up: m.Up, Down: m.Down, NoTransaction: m.NoTransaction})
		file := m.Files(sqlq.Goose)[0]
		fmt.Fprintf(&resumable, "-- %s\n%s\n", file.Name, file.Text)
	}
	files := plain.FS(sqlq.GolangMigrate)
	names, err := fs.Glob(files, "*")
	require.NoError(t, err)
	require.NotEmpty(t, names)
	for _, name := range names {
		text, err := fs.ReadFile(files, name)
		require.NoError(t, err)
		file := filepath.Join(dir, name)
		_, err = os.Stat(file)
		compareMigration(t, file, string(text), *update && os.IsNotExist(err))
	}
	compareMigration(t, filepath.Join(dir, "resumable.sql"), resumable.String(), *update)
	there, err := filepath.Glob(filepath.Join(dir, "[0-9]*"))
	require.NoError(t, err)
	assert.Len(t, there, len(names), "%s has migrations that no longer exist", dir)
}

// compareMigration compares text with a file, or writes the file.
func compareMigration(t *testing.T, file, text string, write bool) {
	if write {
		require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o755))
		require.NoError(t, os.WriteFile(file, []byte(text), 0o644))
		return
	}
	held, err := os.ReadFile(file)
	require.NoError(t, err, "run go test with -update to write a new migration")
	assert.Equal(t, string(held), text, "%s: the effect of a released migration must not change. For a new column, add its role to schema.AddedRoles", file)
}

// Migrations runs [MigrationSuite.Run] on the standard table and its variants, and compares the
// migrations with their golden files using [CompareMigrations].
func Migrations(t *testing.T, fresh func(testing.TB) *engine.Database) {
	standard := sqlq.Standard("jobs", "main")
	lines := standard
	lines.FIFO = true
	own := standard
	own.Name = `own "jobs"; x`
	own.Unique = "the key"
	own.CreatedAt = `in"serted`
	own.Cause = ""
	bare := sqlq.Standard("jobs", "")
	bare.CreatedAt = ""
	for name, table := range map[string]sqlq.Table{"standard": standard, "lines": lines, "own names": own, "without a group": bare} {
		t.Run(name, func(t *testing.T) {
			db := fresh(t)
			q := engine.NewQueue(db, table)
			if name == "standard" {
				preset := engine.NewQueue(db, sqlq.Jobs("jobs", "main")).Migrations()
				CompareMigrations(t, "testdata/migrations", preset)
				assert.Equal(t, q.Migrations(), preset[:len(q.Migrations())])
			}
			made := MigrationSuite{
				Tables: []string{table.Name}, Migrations: q.Migrations(),
				Create: func() error { return q.CreateTable(t.Context()) }, Diff: func() (string, error) { return q.Diff(t.Context()) },
			}
			made.Run(t, db)
		})
	}
	optionalColumns(t, fresh)
}
