package sqlite

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/settlemq/settle"
)

var (
	urlPrefix     = regexp.MustCompile(`(?i)^(jdbc:|sqlite3?:|[a-z][a-z0-9+.-]+://)`)
	dsnParameters = regexp.MustCompile(`(?s)\?[\w&]+=.*`)
	databaseName  = regexp.MustCompile(`^[^.]*\.(db|sqlite3?)$`) // its only extension is at the end
	otherDSN      = regexp.MustCompile(`(?i)@(tcp|unix)\(|(^|[ ;])password ?=|^data source ?=`)
)

// checkPath rejects a path that is not meant as the name of a file. A path that only looks like a DSN is
// accepted if the file exists, because that file may hold jobs. Parameters and URLs are left out of the
// error, because they may contain a password.
func checkPath(path string) error {
	source := fmt.Sprintf("sqlite: %q", dsnParameters.ReplaceAllString(path, "?..."))
	foreign := urlPrefix.MatchString(path) || otherDSN.MatchString(path)
	if foreign {
		source = "sqlite"
	}
	reject := func(reason, fix string) error {
		return &settle.ConfigError{Source: source, Setting: "path", Reason: reason, Fix: fix}
	}
	const useWrap = "pass only the file path, or open the database with sql.Open and use Wrap"
	switch {
	case path == "":
		source = "sqlite"
		return reject("the path is empty", "pass the path of the database file")
	case strings.ContainsRune(path, 0):
		return reject("the path contains a NUL byte", "remove it")
	case strings.HasPrefix(path, ":memory:"):
		return reject(inMemory, fixInMemory)
	case strings.HasPrefix(path, "file:"):
		return reject("Open takes a file path, not a file: URI", useWrap)
	case foreign && !exists(path):
		return reject("Open takes a file path, not a URL or DSN", useWrap)
	case dsnParameters.MatchString(path) && !databaseName.MatchString(filepath.Base(path)) && !exists(path):
		return reject(`the parameters after "?" would become part of the file name`,
			useWrap+"; Open sets WAL mode and the busy timeout itself")
	}
	return nil
}

const (
	inMemory    = "an in-memory database is not shared between connections"
	fixInMemory = "use a file in a temporary directory, or package settlemem in tests"
)

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
