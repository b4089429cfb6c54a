package main

import (
	"database/sql"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// maxConns limits a command's connections to a database.
const maxConns = 4

// openEngine opens the database that parseURL returned, without connecting.
func openEngine(kind, address string) (*engine.Database, func() error, error) {
	var db interface {
		Database() *engine.Database
		Close() error
	}
	var err error
	switch kind {
	case kindSQLite:
		return openSQLite(address)
	case kindMySQL:
		db, err = mysql.Open(address, mysql.Options{MaxConns: maxConns})
	case kindPostgres:
		db, err = postgres.Open(address, postgres.Options{MaxConns: maxConns})
	default:
		err = usageErrorf("%q is not a kind of database; use postgres, mysql or sqlite", kind)
	}
	if err != nil {
		return nil, nil, err
	}
	return db.Database(), db.Close, nil
}

// openSQLite opens an existing file. Its statements need no writable temporary directory.
func openSQLite(path string) (*engine.Database, func() error, error) {
	return openSQLiteWith(path, "temp_store(MEMORY)")
}

// openSQLiteWith opens an existing file with a pragma. It avoids sqlite.Open, which would convert the file
// to WAL mode even for a command that only reads.
func openSQLiteWith(path, pragma string) (*engine.Database, func() error, error) {
	if err := sqliteExists(path); err != nil {
		return nil, nil, err
	}
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, nil, err
	}
	dsn := url.URL{
		Scheme:   "file",
		Path:     "/" + strings.TrimPrefix(filepath.ToSlash(path), "/"), // also before a drive letter
		RawQuery: "mode=rw&_pragma=busy_timeout(5000)&_pragma=" + pragma,
	}
	pool, err := sql.Open("sqlite", dsn.String())
	if err != nil {
		return nil, nil, err
	}
	db, err := sqlite.Wrap(pool, sqlite.Options{})
	if err != nil {
		return nil, nil, errors.Join(err, pool.Close())
	}
	return db.Database(), pool.Close, nil
}

// sqliteExists returns an error that names the fix if there is no file at path.
func sqliteExists(path string) error {
	const fix = "give the path of the database file, as in sqlite:/var/lib/app/app.db"
	_, err := os.Stat(path)
	switch {
	case err == nil:
		return nil
	case hasSQLiteParameters(path):
		return usageErrorf("sqlite: the URL takes no parameters or credentials; %s", fix)
	case errors.Is(err, fs.ErrNotExist):
		return usageErrorf("sqlite: no such file %q; %s", path, fix)
	}
	return usageErrorf("sqlite: %w; %s", err, fix)
}

// hasSQLiteParameters reports whether a path looks like a URL with parameters or credentials.
func hasSQLiteParameters(path string) bool {
	return strings.ContainsAny(path, "?@") || credentials.MatchString(path)
}
