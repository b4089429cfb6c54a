package schedule

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// This file has the fixtures of the tests of stores.

var storedReport = job.Define[string]("report")

var storeKinds = []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB}

// storeDB is a database of any kind.
type storeDB interface {
	DB
	SQL() *sql.DB
	Migrate(context.Context, ...sqlq.Migrations) error
	Close() error
}

// storeProcess is what one process has of a store: its connections, and the queue "main" of the table "jobs".
type storeProcess struct {
	*Store
	t     testing.TB
	db    storeDB
	queue *engine.Queue
}

func openStoreDB(kind string, line *sqltest.ClockLine) (storeDB, error) {
	switch {
	case kind == sqltest.SQLite:
		return sqlite.Open(line.DSN, sqlite.Options{})
	case line.Pool != nil:
		return postgres.Wrap(line.Pool, postgres.Options{})
	case kind == sqltest.Postgres:
		return postgres.Open(line.DSN, postgres.Options{})
	}
	return mysql.Open(line.DSN, mysql.Options{})
}

func storeQueue(db DB) *engine.Queue {
	table := sqlq.Standard("jobs", "main")
	table.Priority = "priority"
	return engine.NewQueue(db.Database(), table)
}

func newStoreProcess(t testing.TB, kind string, line *sqltest.ClockLine) *storeProcess {
	t.Helper()
	db, err := openStoreDB(kind, line)
	require.NoError(t, err)
	sqltest.FailOnFallback(t, db.Database())
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	queue := storeQueue(db)
	return &storeProcess{Store: &Store{DB: db, To: queue}, t: t, db: db, queue: queue}
}

func (p *storeProcess) migrate() *storeProcess {
	require.NoError(p.t, p.db.Migrate(p.t.Context(), p.queue.Migrations(), p.Migrations()))
	return p
}

// eachStoreKind runs a subtest for each kind of database that kinds names, or for all.
func eachStoreKind(t *testing.T, test func(t *testing.T, kind string), kinds ...string) {
	if kinds == nil {
		kinds = storeKinds
	}
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			test(t, kind)
		})
	}
}

// eachStore runs a test in real time, on a new store in each kind of database.
func eachStore(t *testing.T, test func(t *testing.T, p *storeProcess), kinds ...string) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		test(t, newStoreProcess(t, kind, &sqltest.ClockLine{DSN: sqltest.NewDatabase(t, kind)}).migrate())
	}, kinds...)
}

// eachStoreOnFakeClock is like eachStore on the fake clock. The test begins at a whole hour.
func eachStoreOnFakeClock(t *testing.T, test func(t *testing.T, p *storeProcess), kinds ...string) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		sqltest.OnFakeClock(t, kind, sqltest.NewDatabase(t, kind), func(t *testing.T, connect func() *sqltest.ClockLine) {
			p := newStoreProcess(t, kind, connect()).migrate()
			time.Sleep(time.Until(time.Now().Add(time.Hour - 1).Truncate(time.Hour)))
			test(t, p)
		})
	}, kinds...)
}

// serveStore serves s without a log until stop is called or the test ends.
func serveStore(t testing.TB, s *Store) (stop func()) {
	ctx, cancel := context.WithCancel(logs.With(context.Background(), slog.New(slog.DiscardHandler)))
	var serving sync.WaitGroup
	serving.Go(func() { assert.NoError(t, s.Serve(ctx, func(error) {})) })
	stop = func() {
		cancel()
		serving.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// put stores a schedule whose job has the schedule's name as its argument.
func (p *storeProcess) put(name string, when When, missed Missed, options ...job.Option) {
	p.t.Helper()
	require.NoError(p.t, p.Put(p.t.Context(), Stored{Name: name, When: when, Missed: missed, Job: storedReport.Template(name, options...)}))
}

func (p *storeProcess) get(name string) Stored {
	p.t.Helper()
	found, err := p.Get(p.t.Context(), name)
	require.NoError(p.t, err)
	return found
}

// begin begins a transaction of the application, at the server's default isolation level.
func (p *storeProcess) begin() (*sql.Tx, *Store) {
	p.t.Helper()
	tx, err := p.db.SQL().BeginTx(context.Background(), nil)
	require.NoError(p.t, err)
	p.t.Cleanup(func() { _ = tx.Rollback() }) // fails if it has ended
	return tx, p.In(p.execer(tx))
}

func (p *storeProcess) execer(tx *sql.Tx) engine.Execer {
	if _, ok := p.db.(*mysql.DB); ok {
		return mysql.Tx(tx)
	}
	return driver.SQLTx(tx)
}

// storedJob is a row of the table "jobs".
type storedJob struct {
	id       int64
	queue    string
	body     string
	headers  settle.Headers
	schedule string
	instant  time.Time
}

// jobsAfter returns the jobs with an id above after, in order.
func (p *storeProcess) jobsAfter(after int64) (all []storedJob) {
	p.t.Helper()
	rows, err := p.db.Database().DB.Query(context.Background(), fmt.Sprintf("SELECT id, queue, payload, headers FROM jobs WHERE id > %d ORDER BY id", after))
	require.NoError(p.t, err)
	defer rows.Close()
	for rows.Next() {
		var j storedJob
		var body, headers []byte
		require.NoError(p.t, rows.Scan(&j.id, &j.queue, &body, &headers))
		j.body = string(body)
		j.headers, err = schema.StoredHeaders(headers)
		require.NoError(p.t, err)
		j.schedule, j.instant, _ = InstantOf(&settle.Delivery{Headers: j.headers})
		all = append(all, j)
	}
	require.NoError(p.t, rows.Err())
	return all
}

// runs returns the instants of each schedule's jobs, as durations since start.
func (p *storeProcess) runs(start time.Time) map[string][]time.Duration {
	all := make(map[string][]time.Duration)
	for _, j := range p.jobsAfter(0) {
		all[j.schedule] = append(all[j.schedule], j.instant.Sub(start))
	}
	return all
}

func (p *storeProcess) awaitJobs(n int) {
	p.t.Helper()
	sqltest.Eventually(p.t, p.db.Database(), n, "SELECT count(*) FROM jobs")
}

// hookedQueue is a queue whose publishes go through a function.
type hookedQueue struct {
	*engine.Queue
	hook func(msgs []settle.Message, publish func() error) error
}

func (q hookedQueue) PublishIn(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error {
	return q.hook(msgs, func() error { return q.Queue.PublishIn(ctx, tx, msgs...) })
}
