package main

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// database is one of the four SQL databases, as the headline parts use it.
type database struct {
	name, title string
	about       func(context.Context) (string, error)
	// connect drops the table bench_jobs and opens the database.
	connect func(context.Context, sqlq.Table) (*queueTable, error)
	now     string // the current time, in the type of the table's time columns
	seconds string // a format for a number of seconds, to add to now
	analyze []string

	// SQLite lacks the fields below.
	variable string // the environment variable with the DSN
	deploy   func(dsn string, notify bool) (*deployment, error)
	process  func(context.Context, *sql.DB) (serverProcess, error)
	open     func() (*sql.DB, error) // a pool for hand-written SQL
	// service starts a replica of the service of docs/production.md.
	service func(ctx context.Context, r replica, dsn string) (*jobClient, error)
}

// queueTable is the table bench_jobs, with separate pools for settle and for hand-written SQL.
type queueTable struct {
	database
	queue   sqlq.Queue
	another func(sqlq.Table) sqlq.Queue // returns another queue on settle's pool
	sql     *sql.DB
	pgx     *pgxpool.Pool // behind sql; PostgreSQL only
	end     func()
}

var (
	postgresDatabase = database{
		name: "postgres", title: "PostgreSQL", about: aboutPostgres, connect: connectPostgres,
		variable: "SETTLE_POSTGRES_DSN", deploy: deployPostgres, process: postgresProcess, open: openPostgres, service: postgresService,
		now: "now()", seconds: "(%s) * interval '1 second'", analyze: []string{"VACUUM ANALYZE bench_jobs", "CHECKPOINT"},
	}
	mysqlDatabase   = configuredMySQL.database("MySQL")
	mariadbDatabase = configuredMariaDB.database("MariaDB")
	sqliteDatabase  = database{
		name: "sqlite", title: "SQLite", about: aboutSQLite, connect: connectSQLite,
		now: "CAST(unixepoch('subsec') * 1000000 AS INTEGER)", seconds: "(%s) * 1000000",
	}
)

// after returns the time that is some seconds from now. Both are SQL expressions.
func (d database) after(seconds string) string {
	return d.now + " + " + fmt.Sprintf(d.seconds, seconds)
}

func standardTable() sqlq.Table { return sqlq.Standard("bench_jobs", "bench") }

// keptTable is the standard table, but keeps completed rows.
func keptTable() sqlq.Table {
	t := standardTable()
	t.ProcessedAt = "processed_at"
	return t
}

// create creates the table with n ready messages.
func (d database) create(ctx context.Context, table sqlq.Table, n int) (*queueTable, error) {
	t, err := d.connect(ctx, table)
	if err != nil {
		return nil, err
	}
	t.database = d
	if err = t.queue.CreateTable(ctx); err == nil && n > 0 {
		err = t.insert(ctx, n, "queue", "'bench'")
	}
	if err == nil {
		err = t.refresh(ctx, n > 0)
	}
	if err != nil {
		t.end()
		return nil, err
	}
	return t, nil
}

// insert adds n messages in one statement. values are the SQL expressions for the further columns.
// They may use e.i, which counts the thousands of rows.
func (t *queueTable) insert(ctx context.Context, n int, columns, values string) error {
	// MySQL limits a recursion to 1,000 steps, so the rows come from a cross join.
	_, err := t.sql.ExecContext(ctx, fmt.Sprintf("INSERT INTO bench_jobs (headers, payload, %s) "+
		"WITH RECURSIVE d (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM d WHERE i < 999), e (i) AS (SELECT i FROM d WHERE i <= %d) "+
		"SELECT '%s', '%s', %s FROM e CROSS JOIN d WHERE e.i * 1000 + d.i < %d", columns, n/1000, typeHeader, payload, values, n))
	return err
}

// refresh updates the statistics of a filled table. On PostgreSQL it also writes a checkpoint, so
// that no run pays for the writes of the one before it.
func (t *queueTable) refresh(ctx context.Context, filled bool) error {
	for _, statement := range t.analyze {
		if !filled && strings.Contains(statement, "ANALYZE") {
			continue
		}
		if _, err := t.sql.ExecContext(ctx, statement); err != nil && !denied(err) {
			return err
		}
	}
	return nil
}

// sqlCount counts the rows of a table. from may end in a WHERE clause.
func sqlCount(db *sql.DB, from string) counter {
	return func(ctx context.Context) (n int, err error) {
		err = db.QueryRowContext(ctx, "SELECT count(*) FROM "+from).Scan(&n)
		return n, err
	}
}

// queuesOf hides the queue type of a database's Queue method.
func queuesOf[Q sqlq.Queue](queue func(sqlq.Table) Q) func(sqlq.Table) sqlq.Queue {
	return func(t sqlq.Table) sqlq.Queue { return queue(t) }
}

func openPostgres() (*sql.DB, error) {
	dsn, err := postgresDSN()
	if err != nil {
		return nil, err
	}
	return sql.Open("pgx", dsn)
}

func connectPostgres(ctx context.Context, table sqlq.Table) (*queueTable, error) {
	db, err := postgresWithout(ctx, table.Name, postgres.Options{MaxConns: postgresConns})
	if err != nil {
		return nil, err
	}
	pool, _, err := postgresPool(ctx, postgresConns)
	if err != nil {
		db.Close()
		return nil, err
	}
	raw := stdlib.OpenDBFromPool(pool)
	return &queueTable{queue: db.Queue(table), another: queuesOf(db.Queue), sql: raw, pgx: pool, end: func() {
		db.Close()
		raw.Close()
		pool.Close()
	}}, nil
}

func (s mysqlServer) database(title string) database {
	return database{
		name: s.name, title: title, about: s.about,
		variable: s.variable, deploy: deployMySQL, process: mysqlProcess, open: s.open, service: mysqlService,
		now: "UTC_TIMESTAMP(6)", seconds: "INTERVAL (%s) SECOND", analyze: []string{"ANALYZE TABLE bench_jobs"},
		connect: func(ctx context.Context, table sqlq.Table) (*queueTable, error) {
			raw, db, err := s.without(ctx, table.Name, mysql.Options{MaxConns: mysqlConns})
			if err != nil {
				return nil, err
			}
			return &queueTable{queue: db.Queue(table), another: queuesOf(db.Queue), sql: raw, end: func() {
				db.Close()
				raw.Close()
			}}, nil
		},
	}
}

func connectSQLite(_ context.Context, table sqlq.Table) (*queueTable, error) {
	path, remove, err := file()
	if err != nil {
		return nil, err
	}
	db, err := sqlite.Open(path, sqlite.Options{})
	if err != nil {
		remove()
		return nil, err
	}
	raw, err := rawSQLite(path)
	if err != nil {
		db.Close()
		remove()
		return nil, err
	}
	return &queueTable{queue: db.Queue(table), another: queuesOf(db.Queue), sql: raw, end: func() {
		db.Close()
		raw.Close()
		remove()
	}}, nil
}

func aboutSQLite(ctx context.Context) (string, error) {
	db, err := rawSQLite(":memory:")
	if err != nil {
		return "", err
	}
	defer db.Close()
	var version string
	err = db.QueryRowContext(ctx, "SELECT sqlite_version()").Scan(&version)
	return "SQLite " + version + ", WAL, synchronous FULL to enqueue and NORMAL to consume", err
}
