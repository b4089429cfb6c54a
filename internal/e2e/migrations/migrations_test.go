//go:build !basic

// Package migrations runs settle's migrations with goose and golang-migrate, as docs/migrations.md
// describes.
package migrations

import (
	"database/sql"
	"testing"

	"github.com/golang-migrate/migrate/v4"
	migratedb "github.com/golang-migrate/migrate/v4/database"
	migratemysql "github.com/golang-migrate/migrate/v4/database/mysql"
	"github.com/golang-migrate/migrate/v4/database/pgx/v5"
	migratesqlite "github.com/golang-migrate/migrate/v4/database/sqlite"
	"github.com/golang-migrate/migrate/v4/source/iofs"
	"github.com/pressly/goose/v3"
	"github.com/pressly/goose/v3/database"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// tool applies all migrations of a table, or reverts them.
type tool struct{ up, down func() error }

// testUpAndDown migrates a table with a tool on each database. After up the table must be complete
// and usable, and after down it must be gone.
func testUpAndDown(t *testing.T, with func(t *testing.T, kind string, db *sql.DB, queue *engine.Queue) tool) {
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB, sqltest.SQLite} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			pool, queue := open(t, kind, sqltest.NewDatabase(t, kind))
			tool := with(t, kind, pool, queue)
			require.NoError(t, tool.up())
			missing, err := queue.Diff(t.Context())
			require.NoError(t, err)
			assert.Empty(t, missing)
			require.NoError(t, queue.Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: "one"}}))
			require.NoError(t, tool.down())
			assert.Error(t, queue.Publish(t.Context(), settle.Message{}), "the table is gone")
		})
	}
}

// open returns a pool for a migration tool, and a queue in the same database.
func open(t *testing.T, kind, at string) (*sql.DB, *engine.Queue) {
	table := sqlq.Standard("jobs", "main")
	driver := "mysql"
	var queue *engine.Queue
	var closeDB func() error
	switch kind {
	case sqltest.Postgres:
		db, err := postgres.Open(at, postgres.Options{})
		require.NoError(t, err)
		driver = "pgx"
		queue = db.Queue(table).Queue
		closeDB = db.Close
	case sqltest.SQLite:
		db, err := sqlite.Open(at, sqlite.Options{})
		require.NoError(t, err)
		driver = "sqlite"
		queue = db.Queue(table).Queue
		closeDB = db.Close
	default:
		db, err := mysql.Open(at, mysql.Options{})
		require.NoError(t, err)
		at += "?multiStatements=true&parseTime=true"
		queue = db.Queue(table).Queue
		closeDB = db.Close
	}
	t.Cleanup(func() { require.NoError(t, closeDB()) })
	pool, err := sql.Open(driver, at)
	require.NoError(t, err)
	t.Cleanup(func() { _ = pool.Close() })
	return pool, queue
}

var gooseDialects = map[string]database.Dialect{
	sqltest.Postgres: database.DialectPostgres, sqltest.MySQL: database.DialectMySQL, sqltest.MariaDB: database.DialectMySQL, sqltest.SQLite: database.DialectSQLite3,
}

func TestGoose(t *testing.T) {
	testUpAndDown(t, func(t *testing.T, kind string, db *sql.DB, queue *engine.Queue) tool {
		files := queue.Migrations().FS(sqlq.Goose)
		store, err := database.NewStore(gooseDialects[kind], "jobs_migrations")
		require.NoError(t, err)
		provider, err := goose.NewProvider("", db, files, goose.WithStore(store))
		require.NoError(t, err)
		return tool{
			up: func() error {
				_, err := provider.Up(t.Context())
				return err
			},
			down: func() error {
				_, err := provider.DownTo(t.Context(), 0)
				return err
			},
		}
	})
}

func TestGolangMigrate(t *testing.T) {
	testUpAndDown(t, func(t *testing.T, kind string, db *sql.DB, queue *engine.Queue) tool {
		m := newMigrate(t, kind, db, queue.Migrations())
		return tool{up: m.Up, down: m.Down}
	})
}

func newMigrate(t *testing.T, kind string, db *sql.DB, steps sqlq.Migrations) *migrate.Migrate {
	source, err := iofs.New(steps.FS(sqlq.GolangMigrate), ".")
	require.NoError(t, err)
	var driver migratedb.Driver
	switch kind {
	case sqltest.Postgres:
		driver, err = pgx.WithInstance(db, &pgx.Config{MigrationsTable: "settle_migrations"})
	case sqltest.SQLite:
		driver, err = migratesqlite.WithInstance(db, &migratesqlite.Config{MigrationsTable: "settle_migrations"})
	default:
		driver, err = migratemysql.WithInstance(db, &migratemysql.Config{MigrationsTable: "settle_migrations"})
	}
	require.NoError(t, err)
	m, err := migrate.NewWithInstance("iofs", source, kind, driver)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = m.Close() })
	return m
}
