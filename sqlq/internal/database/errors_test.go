package database_test

import (
	"context"
	"crypto/x509"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var update = flag.Bool("update", false, "rewrite the files in testdata")

// describe returns the kind of err, the predicates that hold for it, and its reason.
func describe(db *engine.Database, err error) string {
	kind, reason, holds := database.Predicates(db, err)
	holds["answered"] = db.Answered(err)
	holds["permanent"] = settle.IsPermanent(db.PublishError(err))
	holds["rejects-row"] = db.Refuses(err)
	holds["unavailable"] = db.Unavailable(err)
	holds["uncertain"] = driver.IsUnsure(err)
	holds["undone"] = database.Classify(db, err).Undone()
	maps.DeleteFunc(holds, func(_ string, value bool) bool { return !value })
	kinds := map[schema.Answer]string{schema.Away: "Away", schema.Refused: "Refused", schema.SetUp: "SetUp"}
	return fmt.Sprintf("%s %v %q", kinds[kind], slices.Sorted(maps.Keys(holds)), reason)
}

// checkClasses compares the classes of a database's errors, and of those that any database can have,
// with a table in testdata. Each error also appears with the marks that the engine adds.
func checkClasses(t *testing.T, file string, db *engine.Database, errs map[string]error) {
	maps.Copy(errs, map[string]error{
		"application":        errors.New("no tenant"),
		"bad connection":     sqldriver.ErrBadConn,
		"cancelled":          context.Canceled,
		"certificate":        x509.UnknownAuthorityError{},
		"connection refused": &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED},
		"deadline":           context.DeadlineExceeded,
		"EOF":                io.ErrUnexpectedEOF,
		"ErrForeign":         database.ErrForeign,
		"ErrWaited":          fmt.Errorf("%w: %w", database.ErrWaited, context.DeadlineExceeded),
		"RefusedError":       &settle.RefusedError{Reason: "a trigger", Err: errors.New("no row")},
		"transaction done":   sql.ErrTxDone,
	})
	var table strings.Builder
	fmt.Fprintf(&table, "%-24s %s\n", "nil", describe(db, nil))
	for _, name := range slices.Sorted(maps.Keys(errs)) {
		err := errs[name]
		assert.Equal(t, describe(db, err), describe(db, fmt.Errorf("claiming: %w", err)), "%s, wrapped", name)
		fmt.Fprintf(&table, "%-24s %s\n", name, describe(db, err))
		fmt.Fprintf(&table, "%-24s %s\n", "  uncertain commit", describe(db, driver.Unsure(err)))
		fmt.Fprintf(&table, "%-24s %s\n", "  aborted transaction", describe(db, database.TxAborted(err)))
	}
	path := filepath.Join("testdata", file)
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(table.String()), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	assert.Equal(t, string(want), table.String(), "if the change is intended, run this test with -update")
}

func TestErrorClasses_PostgreSQL(t *testing.T) {
	db, err := postgres.Open("postgres://127.0.0.1:1/unused", postgres.Options{}) // does not connect
	require.NoError(t, err)
	require.NoError(t, db.Close())
	errs := map[string]error{
		"closed pool":        db.Pool().Ping(t.Context()),
		"23505 constraint":   &pgconn.PgError{Code: "23505", ConstraintName: "jobs_pkey"},
		"40P01 by a trigger": &pgconn.PgError{Code: "40P01", Routine: "exec_stmt_raise", Where: "PL/pgSQL function audit() line 1"},
		"42501 row security": &pgconn.PgError{Code: "42501", Routine: "ExecWithCheckOptions"},
	}
	for code := range strings.FieldsSeq("0A000 2200H 22P02 25006 25P02 26000 40001 40P01 42501 42601 42804 42P01 42P05 53100 55P03 57014 XX000") {
		errs[code] = &pgconn.PgError{Severity: "ERROR", Code: code}
	}
	for code := range strings.FieldsSeq("08P01 28P01 3D000 53300 55000 57P01 57P03") {
		errs[code+" FATAL"] = &pgconn.PgError{Severity: "FATAL", Code: code}
	}
	checkClasses(t, "errors-postgres.txt", db.Database(), errs)
}

func TestErrorClasses_MySQLAndMariaDB(t *testing.T) {
	db, err := mysql.Open("tcp(127.0.0.1:1)/unused", mysql.Options{}) // does not connect
	require.NoError(t, err)
	require.NoError(t, db.Close())
	_, closed := db.Database().DB.Exec(t.Context(), "SELECT 1")
	errs := map[string]error{
		"closed pool":        closed,
		"invalid connection": mysqldriver.ErrInvalidConn,
		"no TLS":             mysqldriver.ErrNoTLS,
		"packet too large":   mysqldriver.ErrPktTooLarge,
	}
	for _, number := range []uint16{
		1020, 1021, 1040, 1045, 1053, 1062, 1064, 1105, 1142, 1146, 1176, 1205, 1213, 1290, 1317, 1644, 1927, 1969, 3101, 3572, 3819, 4025, 4031,
	} {
		errs[fmt.Sprint(number)] = &mysqldriver.MySQLError{Number: number}
	}
	checkClasses(t, "errors-mysql.txt", db.Database(), errs)
}

// resultCode is an error of a SQLite driver.
type resultCode int

func (c resultCode) Code() int     { return int(c) }
func (c resultCode) Error() string { return fmt.Sprintf("code %d", int(c)) }

func TestErrorClasses_SQLite(t *testing.T) {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "jobs.db"), sqlite.Options{})
	require.NoError(t, err)
	errs := map[string]error{}
	_, errs["missing table"] = db.Database().DB.Exec(t.Context(), "DELETE FROM missing")
	require.NoError(t, db.Close())
	_, errs["closed pool"] = db.Database().DB.Exec(t.Context(), "SELECT 1")
	for _, code := range []resultCode{1, 5, 6, 8, 10, 11, 13, 14, 18, 19, 23, 26, 1811} {
		errs[code.Error()] = code
	}
	checkClasses(t, "errors-sqlite.txt", db.Database(), errs)
}
