package sqltest

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	_ "github.com/go-sql-driver/mysql" // the driver
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// This file creates isolated databases for the tests of packages that are built on sqlq.

// The kinds of database.
const (
	SQLite   = "sqlite"
	Postgres = "postgres"
	MySQL    = "mysql"
	MariaDB  = "mariadb"
)

var homes atomic.Int64

// NewDatabase creates a database for one test, or a schema on PostgreSQL. It returns the DSN, or
// the file path for SQLite.
func NewDatabase(t testing.TB, kind string) string {
	t.Helper()
	server := map[string]services.Service{Postgres: services.Postgres, MySQL: services.MySQL, MariaDB: services.MariaDB}[kind]
	return NewDatabaseOn(t, kind, server)
}

// NewDatabaseOn is like NewDatabase on the given server, which SQLite ignores.
func NewDatabaseOn(t testing.TB, kind string, server services.Service) string {
	t.Helper()
	name := fmt.Sprintf("home_%d_%d", os.Getpid(), homes.Add(1))
	switch kind {
	case SQLite:
		return filepath.Join(t.TempDir(), "home.db")
	case Postgres:
		url := services.URL(t, server)
		direct := url
		if server == services.Pgpool { // it can hang on a text with several statements
			direct = BehindPgpool(t, url)
		}
		run := func(text string) {
			c, err := pgx.Connect(context.Background(), direct)
			require.NoError(t, err)
			defer c.Close(context.Background())
			_, err = c.Exec(context.Background(), text)
			require.NoError(t, err, text)
		}
		run("CREATE SCHEMA " + name)
		t.Cleanup(func() { run("SET client_min_messages = error; DROP SCHEMA " + name + " CASCADE") })
		sep := "?"
		if strings.Contains(url, "?") {
			sep = "&"
		}
		return url + sep + "search_path=" + name
	}
	url := services.URL(t, server)
	run := func(text string) {
		db, err := sql.Open("mysql", url)
		require.NoError(t, err)
		defer db.Close()
		_, err = db.ExecContext(context.Background(), text)
		require.NoError(t, err, text)
	}
	run("CREATE DATABASE " + name)
	t.Cleanup(func() { run("DROP DATABASE " + name) })
	return url[:strings.LastIndexByte(url, '/')+1] + name
}

// BehindPgpool returns the address of the primary behind a URL of [services.Pgpool]. It has the next port.
func BehindPgpool(t testing.TB, url string) string {
	config, err := pgx.ParseConfig(url)
	require.NoError(t, err)
	return strings.Replace(url, fmt.Sprint(":", config.Port), fmt.Sprint(":", config.Port+1), 1)
}
