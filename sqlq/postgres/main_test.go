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
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestMain(m *testing.M) {
	if !services.All() {
		_ = flag.Set("rapid.checks", "20")
	}
	sqltest.Main(m, roles)
}

var deadline = sqltest.Deadline

var ack, drop, retry, release, toDead = sqltest.Ack, sqltest.Drop, sqltest.Retry, sqltest.Release, sqltest.Bury

// home is a schema that a test has to itself, on one server; its connections have the name of the schema.
type home struct {
	url    string // of connections that look there first
	schema string
}

var homes atomic.Int64

// newHome makes a schema, which goes with the test.
func newHome(t testing.TB, service services.Service) home {
	t.Helper()
	server := services.URL(t, service)
	if service == services.Postgres {
		server = borrowDatabase(t, server)
	}
	h := home{schema: fmt.Sprintf("settle_%d_%d", os.Getpid(), homes.Add(1))}
	h.url = with(with(server, "search_path", h.schema), "application_name", h.schema)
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

// with sets a parameter of a URL.
func with(address, name, value string) string {
	u, err := url.Parse(address)
	if err != nil {
		panic(err)
	}
	q := u.Query()
	q.Set(name, value)
	u.RawQuery = q.Encode()
	return u.String()
}

// open opens a database at home.
func (h home) open(t testing.TB, o Options) *DB {
	t.Helper()
	return openURL(t, h.url, o)
}

// role makes a role with the schema's name that may use the table jobs, and returns the address that it connects by. options are more of CREATE ROLE.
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
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

// fresh opens a database in a schema of its own.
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

// forms are the three, on the table that this package recommends.
func forms() []sqlq.Form {
	return []sqlq.Form{sqlq.Lease{For: time.Minute}, sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "jobs-{id}"}}
}

// eachForm runs a test on the recommended table in each form.
func eachForm(t *testing.T, change func(*sqlq.Table), test func(t *testing.T, db *DB, q *Queue)) {
	for _, f := range forms() {
		t.Run(strings.TrimPrefix(fmt.Sprintf("%T", f), "sqlq."), func(t *testing.T) {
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
