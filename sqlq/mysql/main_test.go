package mysql

import (
	"context"
	"database/sql"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestMain(m *testing.M) {
	// The tests mostly wait for the server, so more run at once than there are cores. The servers'
	// max_connections is the limit. A -parallel flag overrides this.
	_ = flag.Set("test.parallel", "8")
	sqltest.Main(m, roles)
}

var deadline = sqltest.Deadline

var ack, drop, retry, release, deadLetterVerdict = sqltest.Ack, sqltest.Drop, sqltest.Retry, sqltest.Release, sqltest.DeadLetter

// bothServers lists the servers that a test runs on by default.
var bothServers = []services.Service{services.MySQL, services.MariaDB}

// eachServer runs a test on both servers in parallel.
func eachServer(t *testing.T, test func(t *testing.T, s services.Service)) {
	for _, s := range bothServers {
		t.Run(string(s), func(t *testing.T) {
			t.Parallel()
			test(t, s)
		})
	}
}

// eitherServer runs a case of a table-driven test on one server, chosen by the case's name. The
// long suite runs it on both.
func eitherServer(t *testing.T, name string, test func(t *testing.T, s services.Service)) {
	for i, s := range bothServers {
		if services.All() || i == len(name)%2 {
			t.Run(string(s), func(t *testing.T) {
				t.Parallel()
				test(t, s)
			})
		}
	}
}

// sampleForms returns the forms that a shared suite runs on a server: in make test, each on one.
func sampleForms(s services.Service) []sqlq.Form {
	all := []sqlq.Form{sqlq.Lease{}, sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "jobs-{id}"}}
	return slices.DeleteFunc(all, func(f sqlq.Form) bool { return !inSample("/", s, f) })
}

// inSample reports whether make test runs a form on a server; the long suite runs all pairs. A test
// runs Lease on both servers and each other form on one. A case of a table-driven test runs each
// form on one server. parent is the name of the test or case.
func inSample(parent string, s services.Service, f sqlq.Form) bool {
	turn := len(parent) // varies the pairs between tests
	switch f.(type) {
	case sqlq.RowLock:
	case sqlq.AdvisoryLock:
		turn++
	default:
		if !strings.Contains(parent, "/") {
			return true
		}
	}
	return services.All() || s == bothServers[turn%2]
}

// testDB is a database that belongs to one test.
type testDB struct{ dsn, name string }

var testDBCount atomic.Int64

// newTestDB creates a database and drops it when the test ends.
func newTestDB(t testing.TB, service services.Service) testDB {
	t.Helper()
	dsn := services.URL(t, service)
	h := testDB{name: fmt.Sprintf("settle_%d_%d", os.Getpid(), testDBCount.Add(1))}
	at := strings.LastIndexByte(dsn, '/')
	h.dsn = dsn[:at+1] + h.name
	admin := func(text string) {
		db, err := sql.Open("mysql", dsn)
		require.NoError(t, err)
		defer db.Close()
		_, err = db.ExecContext(context.Background(), text)
		require.NoError(t, err, text)
	}
	admin("CREATE DATABASE " + h.name)
	t.Cleanup(func() { admin("DROP DATABASE " + h.name) })
	return h
}

// with adds a parameter to a DSN.
func with(dsn, name, value string) string {
	sep := "?"
	if strings.Contains(dsn, "?") {
		sep = "&"
	}
	return dsn + sep + name + "=" + value
}

// open connects to the database until the test ends.
func (h testDB) open(t testing.TB, o Options) *DB {
	t.Helper()
	return openDSN(t, h.dsn, o)
}

func openDSN(t testing.TB, dsn string, o Options) *DB {
	t.Helper()
	db, err := Open(dsn, o)
	require.NoError(t, err)
	db.killer.cancelTimeout = services.Patience(cancelTimeout)
	sqltest.FailOnFallback(t, &db.db)
	sqltest.FailOnFallback(t, &db.tx)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

// openFresh creates and opens an empty database on the server.
func openFresh(t testing.TB, s services.Service, o Options) *DB {
	t.Helper()
	return newTestDB(t, s).open(t, o)
}

// newQueue creates the table and returns its queue.
func newQueue(t testing.TB, db *DB, table sqlq.Table) *Queue {
	t.Helper()
	q := db.Queue(table)
	require.NoError(t, q.CreateTable(context.Background()))
	return q
}

// eachForm runs a test on the recommended table in each form, on both servers.
func eachForm(t *testing.T, change func(*sqlq.Table), test func(t *testing.T, db *DB, q *Queue)) {
	eachFormWithDB(t, func(t *testing.T, _ testDB, db *DB, q *Queue) { test(t, db, q) }, change)
}

// eachFormWithDB is like eachForm, but also passes the database, for tests that open more connections.
func eachFormWithDB(t *testing.T, test func(t *testing.T, h testDB, db *DB, q *Queue), change ...func(*sqlq.Table)) {
	parent := t.Name()
	eachServer(t, func(t *testing.T, s services.Service) {
		for name, f := range forms() {
			if !inSample(parent, s, f) {
				continue
			}
			t.Run(name, func(t *testing.T) {
				// In make check, the contract and the table-driven tests cover the lock forms on MariaDB.
				if _, lease := f.(sqlq.Lease); !lease && s == services.MariaDB && !strings.Contains(parent, "/") {
					services.TestAll(t)
				}
				t.Parallel()
				table := sqltest.In(sqlq.Standard("jobs", "main"), f)
				for _, c := range change {
					if c != nil {
						c(&table)
					}
				}
				h := newTestDB(t, s)
				db := h.open(t, Options{})
				test(t, h, db, newQueue(t, db, table))
			})
		}
	})
}
