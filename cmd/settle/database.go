package main

import (
	"errors"
	"io/fs"
	"os"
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
		if err = sqliteExists(address); err == nil {
			db, err = sqlite.Open(address, sqlite.Options{})
		}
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

// sqliteExists returns an error if there is no file at path: the first statement would create one.
func sqliteExists(path string) error {
	const fix = "give the path of the database file, as in sqlite:/var/lib/app/app.db"
	_, err := os.Stat(path)
	switch {
	case err == nil:
		return nil
	case strings.ContainsAny(path, "?@") || credentials.MatchString(path):
		return usageErrorf("sqlite: the URL takes no parameters or credentials; %s", fix)
	case errors.Is(err, fs.ErrNotExist):
		return usageErrorf("sqlite: no such file %q; %s", path, fix)
	}
	return usageErrorf("sqlite: %w; %s", err, fix)
}
