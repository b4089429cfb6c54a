package sqlite

import (
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file lets queues run without a writable temporary directory. By default, SQLite needs a
// temporary file once a statement has changed 64 kB of pages, as a claim of a few large jobs does.
//
// The pools of Open keep such data in memory instead, so their statements must sort or change a limited
// number of rows. An index build sorts a whole table, and therefore has a pool that uses files.

const (
	tempInMemory = "temp_store(MEMORY)"
	tempDirFix   = "set the environment variable SQLITE_TMPDIR to a writable directory"
)

// withDDLPool is a pool that leaves DDL to another one.
type withDDLPool struct {
	driver.DB
	ddl driver.DB
}

// DDLPool returns the pool for migrations.
func (p withDDLPool) DDLPool() driver.DB { return p.ddl }

// explainTempFile adds the fix to the error of a statement that could not create a temporary file. It
// returns other errors unchanged.
func (d dialect) explainTempFile(err error) error {
	if err == nil || errors.As(err, new(*hintedError)) {
		return err
	}
	fix := tempDirFix
	if d.path == "" {
		fix += ", or add _pragma=" + tempInMemory + " to the DSN of a wrapped pool"
	}
	switch {
	case extendedCode(err) == codeNoTempDir:
		return &hintedError{hint: "no directory for temporary files is writable; " + fix, err: err}
	case code(err) == 0 && outage.Mentions(err, "disk I/O error"): // another driver may have only SQLite's text
		return &hintedError{hint: "if no directory for temporary files is writable, " + fix, err: err}
	}
	return err
}

// CountBy implements schema.InMemorySorter. The OFFSET keeps SQLite from evaluating expr once per value.
func (dialect) CountBy(expr string, values int, from string) string {
	counts := make([]string, values)
	for value := range counts {
		counts[value] = fmt.Sprintf("count(*) FILTER (WHERE settle_value = %d)", value)
	}
	array := fmt.Sprintf("SELECT json_array(%s) FROM (SELECT %s AS settle_value FROM %s LIMIT -1 OFFSET 0)", strings.Join(counts, ", "), expr, from)
	return fmt.Sprintf("SELECT key AS settle_value, value AS settle_n FROM json_each((%s))", array)
}
