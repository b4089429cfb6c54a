package postgres

import (
	"context"
	"flag"
	"fmt"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestMain(m *testing.M) {
	if !services.All() {
		_ = flag.Set("rapid.checks", "20")
	}
	sqltest.Main(m, roles)
}

var deadline = sqltest.Deadline

var ack, drop, retry, release, toDead = sqltest.Ack, sqltest.Drop, sqltest.Retry, sqltest.Release, sqltest.DeadLetter

// home is a schema that is private to one test. Its connections use the schema's name as their
// application_name.
type home struct {
	url    string // sets search_path to the schema
	schema string
}

var homes atomic.Int64

// newHome creates a schema that is dropped when the test ends.
func newHome(t testing.TB, service services.Service) home {
	t.Helper()
	server := services.URL(t, service)
	if service == services.Postgres {
		server = borrowDatabase(t, server)
	}
	h := home{schema: fmt.Sprintf("settle_%d_%d", os.Getpid(), homes.Add(1))}
	h.url = withParam(withParam(server, "search_path", h.schema), "application_name", h.schema)
	admin := func(sql string) {
		c, err := pgx.Connect(context.Background(), server)
		require.NoError(t, err)
		defer c.Close(context.Background())
		_, err = c.Exec(context.Background(), sql)
		require.NoError(t, err, sql)
	}
	admin("CREATE SCHEMA " + h.schema)
	t.Cleanup(func() { admin("SET client_min_messages = error; DROP SCHEMA " + h.schema + " CASCADE") })
	return h
}

// withParam sets a query parameter of a URL.
func withParam(address, name, value string) string {
	u, err := url.Parse(address)
	if err != nil {
		panic(err)
	}
	q := u.Query()
	q.Set(name, value)
	u.RawQuery = q.Encode()
	return u.String()
}

// open opens a DB that uses the schema.
func (h home) open(t testing.TB, o Options) *DB {
	t.Helper()
	return openURL(t, h.url, o)
}

// role creates a role, named after the schema, with all privileges on the table jobs. It returns
// the URL that logs in as that role. options are appended to CREATE ROLE.
func (h home) role(t testing.TB, db *DB, options string) (url string) {
	t.Helper()
	sqltest.Exec(t, &db.db, fmt.Sprintf("CREATE ROLE %[1]s LOGIN PASSWORD 'settle' %[2]s; GRANT USAGE ON SCHEMA %[1]s TO %[1]s; GRANT ALL ON jobs TO %[1]s", h.schema, options))
	t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP OWNED BY "+h.schema+"; DROP ROLE "+h.schema) })
	return strings.Replace(h.url, "://settle:settle@", "://"+h.schema+":settle@", 1)
}

func openURL(t testing.TB, url string, o Options) *DB {
	t.Helper()
	db, err := Open(url, o)
	require.NoError(t, err)
	sqltest.FailOnFallback(t, &db.db)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

func parseConfig(t testing.TB, url string) *pgxpool.Config {
	t.Helper()
	config, err := pgxpool.ParseConfig(url)
	require.NoError(t, err)
	return config
}

// wrapConfig wraps a new pool, which is closed when the test ends.
func wrapConfig(t testing.TB, config *pgxpool.Config, o Options) *DB {
	t.Helper()
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db, err := Wrap(pool, o)
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// fresh opens a DB in a new schema.
func fresh(t testing.TB, o Options) *DB {
	t.Helper()
	return newHome(t, services.Postgres).open(t, o)
}

// newQueue makes the table and returns its queue.
func newQueue(t testing.TB, db *DB, table sqlq.Table) *Queue {
	t.Helper()
	q := db.Queue(table)
	require.NoError(t, q.CreateTable(context.Background()))
	return q
}

// forms returns the three claim forms.
func forms() []sqlq.Form {
	return []sqlq.Form{sqlq.Lease{For: time.Minute}, sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "jobs-{id}"}}
}

// extendedLocks leaves the lock forms to make check, because they mostly repeat Lease.
var extendedLocks = services.Tiers{"RowLock": services.Extended, "AdvisoryLock": services.Extended}

// eachForm runs a test on the recommended table in each form.
func eachForm(t *testing.T, change func(*sqlq.Table), test func(t *testing.T, db *DB, q *Queue)) {
	eachFormIn(t, extendedLocks, change, test)
}

// eachFormIn is like eachForm, with other tiers for the forms.
func eachFormIn(t *testing.T, tiers services.Tiers, change func(*sqlq.Table), test func(t *testing.T, db *DB, q *Queue)) {
	for _, f := range forms() {
		t.Run(sqltest.FormName(f), func(t *testing.T) {
			tiers.Declare(t, sqltest.FormName(f))
			t.Parallel()
			inForm(t, f, change, test)
		})
	}
}

// inForm runs a test on the recommended table in one form.
func inForm(t *testing.T, f sqlq.Form, change func(*sqlq.Table), test func(t *testing.T, db *DB, q *Queue)) {
	t.Helper()
	table := sqltest.In(sqlq.Standard("jobs", "main"), f)
	if change != nil {
		change(&table)
	}
	db := fresh(t, Options{})
	test(t, db, newQueue(t, db, table))
}
