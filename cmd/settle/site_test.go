package main

import (
	"database/sql"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// siteTables are the tables of a site.
var siteTables = []string{"jobs", "jobs_dead", "jobs_batches", "jobs_batch_parts", "outbox", "outbox_relay", "schedules", "settle_control"}

// site is a database, or a schema on PostgreSQL, that has all of settle's tables and belongs to one test.
type site struct {
	t    *testing.T
	kind string
	name string // of the database or schema, and of the operator's account
	// url connects as the owner, and operatorURL as an account with only the privileges from grant.
	url, operatorURL string
	granted          map[string]string

	db interface {
		Database() *engine.Database
		SQL() *sql.DB
		Close() error
	}
	orders  *engine.Queue
	batches *batch.Batches
	box     *outbox.Box
}

// eachSite runs a test on a site of every database.
func eachSite(t *testing.T, test func(*testing.T, *site)) {
	eachSiteIn(t, sqltest.LongOnMariaDB, test)
}

// eachSiteIn is like eachSite, with other tiers for the databases.
func eachSiteIn(t *testing.T, tiers services.Tiers, test func(*testing.T, *site)) {
	for _, service := range []services.Service{kindSQLite, services.Postgres, services.MySQL, services.MariaDB} {
		t.Run(string(service), func(t *testing.T) {
			tiers.Declare(t, string(service))
			t.Parallel()
			test(t, newSite(t, service))
		})
	}
}

func newSite(t *testing.T, service services.Service) *site {
	s := &site{t: t, name: uniqueName()}
	switch service {
	case kindSQLite:
		s.openSQLite()
	case services.Postgres:
		s.openPostgres(services.URL(t, service))
	default:
		s.openMySQL(services.URL(t, service))
	}
	t.Cleanup(func() { assert.NoError(t, s.db.Close()) })
	s.orders = engine.NewQueue(s.db.Database(), sqlq.Jobs("jobs", "orders"))
	s.batches = batch.New(s.orders, batch.Options{})
	s.box = outbox.New(s.db, outbox.Standard("outbox"), outbox.Options{})
	require.NoError(t, s.orders.CreateTable(t.Context()))
	require.NoError(t, s.deadTable().CreateTable(t.Context()))
	require.NoError(t, s.batches.CreateTable(t.Context()))
	require.NoError(t, s.box.CreateTable(t.Context()))
	require.NoError(t, control.New(s.db, control.Options{}).CreateTable(t.Context()))
	require.NoError(t, (&schedule.Scheduler{DB: s.db}).CreateTable(t.Context()))
	return s
}

func (s *site) openSQLite() {
	path := filepath.Join(s.t.TempDir(), "app.db")
	db, err := sqlite.Open(path, sqlite.Options{})
	require.NoError(s.t, err)
	s.kind = kindSQLite
	s.db = db
	s.url = "sqlite:" + path
	s.operatorURL = s.url
}

func (s *site) openPostgres(address string) {
	s.administer("pgx", address,
		"CREATE SCHEMA NAME; CREATE ROLE NAME LOGIN PASSWORD 'settle'; GRANT USAGE ON SCHEMA NAME TO NAME",
		"DROP SCHEMA NAME CASCADE; DROP ROLE NAME")
	u, err := url.Parse(address)
	require.NoError(s.t, err)
	query := u.Query()
	query.Set("search_path", s.name)
	u.RawQuery = query.Encode()
	s.kind = kindPostgres
	s.url = u.String()
	s.db, err = postgres.Open(s.url, postgres.Options{MaxConns: maxConns})
	require.NoError(s.t, err)
	u.User = url.UserPassword(s.name, "settle")
	s.operatorURL = u.String()
}

func (s *site) openMySQL(address string) {
	s.administer("mysql", address, "CREATE DATABASE NAME; CREATE USER NAME IDENTIFIED BY 'settle'", "DROP DATABASE NAME; DROP USER NAME")
	config, err := mysqldriver.ParseDSN(address)
	require.NoError(s.t, err)
	config.DBName = s.name
	s.kind = kindMySQL
	s.url = config.FormatDSN()
	s.db, err = mysql.Open(s.url, mysql.Options{MaxConns: maxConns})
	require.NoError(s.t, err)
	config.User = s.name
	config.Passwd = "settle"
	s.operatorURL = config.FormatDSN()
}

// administer runs the statements in create now, and those in drop when the test ends. NAME stands for
// the site's name.
func (s *site) administer(driver, address, create, drop string) {
	run := func(statements string) {
		db, err := sql.Open(driver, address)
		require.NoError(s.t, err)
		defer db.Close()
		for statement := range strings.SplitSeq(strings.ReplaceAll(statements, "NAME", s.name), "; ") {
			_, err := db.Exec(statement)
			require.NoError(s.t, err, statement)
		}
	}
	run(create)
	s.t.Cleanup(func() { run(drop) })
}

func (s *site) deadTable() *engine.Queue {
	return engine.NewQueue(s.db.Database(), sqlq.Jobs("jobs_dead", "orders"))
}

func (s *site) exec(format string, args ...any) {
	s.t.Helper()
	_, err := s.db.SQL().Exec(fmt.Sprintf(format, args...))
	require.NoError(s.t, err, format)
}

// grant replaces the operator's privileges, which are given by table. SQLite has none.
func (s *site) grant(privileges map[string]string) {
	s.t.Helper()
	if s.kind == kindSQLite {
		return
	}
	for table, list := range s.granted {
		s.exec("REVOKE %s ON %s FROM %s", list, table, s.name)
	}
	for table, list := range privileges {
		s.exec("GRANT %s ON %s TO %s", list, table, s.name)
	}
	s.granted = privileges
}

// enqueue stores n copies of a message in q, and returns their row ids.
func (s *site) enqueue(q *engine.Queue, n int, m settle.Message) (ids []string) {
	s.t.Helper()
	receipts, err := q.Enqueue(s.t.Context(), slices.Repeat([]settle.Message{m}, n)...)
	require.NoError(s.t, err)
	for _, r := range receipts {
		ids = append(ids, r.ID)
	}
	return ids
}

// addOutboxDeadLetters stores n messages of a type in the outbox, and marks every outbox record as a
// dead letter.
func (s *site) addOutboxDeadLetters(n int, messageType string) {
	s.t.Helper()
	m := settle.Message{To: "events", Type: messageType, Body: []byte("event")}
	require.NoError(s.t, s.box.Publisher().Publish(s.t.Context(), slices.Repeat([]settle.Message{m}, n)...))
	s.exec("UPDATE outbox_relay SET state = 'set aside'")
}

// snapshot is the content of every row, by table and first column, such as "jobs 7".
type snapshot map[string]string

func (s *site) snapshot() snapshot { return s.snapshotOf(siteTables...) }

func (s *site) snapshotOf(tables ...string) snapshot {
	s.t.Helper()
	all := make(snapshot)
	for _, table := range tables {
		rows, err := s.db.SQL().Query("SELECT * FROM " + table)
		require.NoError(s.t, err)
		columns, err := rows.Columns()
		require.NoError(s.t, err)
		for rows.Next() {
			values := make([]sql.NullString, len(columns))
			dest := make([]any, len(columns))
			for i := range values {
				dest[i] = &values[i]
			}
			require.NoError(s.t, rows.Scan(dest...))
			all[table+" "+values[0].String] += fmt.Sprint(values)
		}
		require.NoError(s.t, rows.Err())
	}
	return all
}

// changedSince returns the number of rows of each table that were inserted, updated or deleted.
func (s *site) changedSince(before snapshot) map[string]int {
	s.t.Helper()
	changed := make(map[string]int)
	now := s.snapshot()
	for row, content := range now {
		if before[row] != content {
			changed[strings.Fields(row)[0]]++
		}
	}
	for row := range before {
		if now[row] == "" {
			changed[strings.Fields(row)[0]]++
		}
	}
	return changed
}
