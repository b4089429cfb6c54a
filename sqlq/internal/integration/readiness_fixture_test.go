package integration_test

import (
	"context"
	"database/sql"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var (
	allKinds   = []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB}
	onlySQLite = allKinds[:1]

	errConnectionRefused = &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}

	emailJob = job.Define[string]("email.send")
)

// pastGrace exceeds the 30 s for which Ready tolerates any failure.
const pastGrace = 45 * time.Second

// site is a database with the app's tables, under a fake clock. It implements app.DB.
type site struct {
	t     *testing.T
	admin *engine.Database // for the test's own statements
	db    *engine.Database // for the app; it has the faults below

	down   atomic.Bool            // every call fails like a refused connection
	denied atomic.Bool            // every call fails like a wrong password on PostgreSQL
	locked atomic.Pointer[string] // queries that contain this text wait until their context ends
	calls  atomic.Int64
}

func (s *site) Database() *engine.Database { return s.db }

func (s *site) Queue(t sqlq.Table) *engine.Queue { return engine.NewQueue(s.db, t) }

func onSites(t *testing.T, kinds []string, test func(*testing.T, *site)) {
	t.Parallel()
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				db := openWithForeignKeys(t, kind)
				test(t, newSite(t, db, db))
			})
		})
	}
}

func openWithForeignKeys(t *testing.T, kind string) *engine.Database {
	if kind != sqltest.SQLite {
		return open(t, kind)
	}
	const pragmas = "?_txlock=immediate&_pragma=busy_timeout(30000)&_pragma=journal_mode(WAL)&_pragma=synchronous(NORMAL)&_pragma=foreign_keys(1)"
	pool, err := sql.Open("sqlite", "file:"+sqltest.NewDatabase(t, kind)+pragmas)
	require.NoError(t, err)
	db, err := sqlite.Wrap(pool, sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() {
		assert.NoError(t, db.Close())
		assert.NoError(t, pool.Close())
	})
	return db.Database()
}

// newSite migrates the database. The app gets no listener, whose connection would stop the fake clock.
func newSite(t *testing.T, admin, db *engine.Database) *site {
	s := &site{t: t, admin: admin}
	shared := new(database.Shared)
	s.db = &engine.Database{
		Dialect: db.Dialect, Home: db.Home, OneWriter: db.OneWriter, Poll: 500 * time.Millisecond, Logger: sqltest.Quiet,
		DB: faultyDB{db.DB, s}, Durable: faultyDB{db.Durable, s},
		Shared: func(context.Context) (*database.Shared, error) { return shared, nil },
	}
	admin.Logger = sqltest.Quiet
	require.NoError(t, admin.Migrate(t.Context(), s.newApp(app.Config{}).Migrations()...))
	return s
}

// faultyDB applies the faults of a site.
type faultyDB struct {
	engine.DB
	site *site
}

func (d faultyDB) fault(ctx context.Context, text string) error {
	d.site.calls.Add(1)
	if d.site.down.Load() {
		return errConnectionRefused
	}
	if d.site.denied.Load() {
		return &pgconn.PgError{Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: "28P01"}
	}
	if locked := d.site.locked.Load(); locked != nil && strings.Contains(text, *locked) {
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

func (d faultyDB) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	if err := d.fault(ctx, text); err != nil {
		return nil, err
	}
	return d.DB.Query(ctx, text, args...)
}

func (d faultyDB) Batch(ctx context.Context, steps []engine.Step) error {
	if err := d.fault(ctx, ""); err != nil {
		return err
	}
	return d.DB.Batch(ctx, steps)
}

func (d faultyDB) Conn(ctx context.Context) (engine.Conn, error) {
	if err := d.fault(ctx, ""); err != nil {
		return nil, err
	}
	return d.DB.Conn(ctx)
}

// newApp returns an app that lists a problem after 10 s.
func (s *site) newApp(c app.Config) *app.App[*engine.Queue] {
	c.Logger = sqltest.Quiet
	a := app.New(s, c)
	a.Runtime.Attention.After = 10 * time.Second
	emailJob.Work(a.Router, func(context.Context, string, *settle.Delivery) error { return nil })
	return a
}

// run runs an app until the test ends or stop is called. It returns after a second of the fake clock.
func (s *site) run(a *app.App[*engine.Queue]) (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(s.t, a.Run(ctx)) })
	stop = func() {
		cancel()
		running.Wait()
	}
	s.t.Cleanup(stop)
	time.Sleep(time.Second)
	return stop
}

func (s *site) exec(format string, args ...any) {
	s.t.Helper()
	sqltest.Exec(s.t, s.admin, fmt.Sprintf(format, args...))
}

func (s *site) count(from string) int {
	s.t.Helper()
	return sqltest.One[int](s.t, s.admin, "SELECT count(*) FROM "+from)
}

// monthAgo returns a literal for a time column. All rows get the same time, as after a bulk update.
func (s *site) monthAgo() string {
	at := time.Now().Add(-30 * 24 * time.Hour)
	if s.db.OneWriter {
		return fmt.Sprint(at.UnixMicro())
	}
	return at.UTC().Format("'2006-01-02 15:04:05'")
}

// reference makes a new table refer to the first n rows of a table, with the constraint "keeps_" + table.
func (s *site) reference(table, columns string, n int) {
	s.t.Helper()
	s.exec("CREATE TABLE %s_copy AS SELECT %s FROM %[1]s ORDER BY %[2]s LIMIT %d", table, columns, n)
	if !s.db.OneWriter {
		s.exec("ALTER TABLE %s_copy ADD CONSTRAINT keeps_%[1]s FOREIGN KEY (%s) REFERENCES %[1]s (%[2]s)", table, columns)
		return
	}
	s.exec("CREATE TABLE %s_refs (%s, FOREIGN KEY (%[2]s) REFERENCES %[1]s (%[2]s))", table, columns)
	s.exec("CREATE INDEX %s_refs_key ON %[1]s_refs (%s)", table, columns)
	s.exec("INSERT INTO %s_refs SELECT * FROM %[1]s_copy", table)
}

// unreference deletes the rows of [site.reference].
func (s *site) unreference(table string) {
	if s.db.OneWriter {
		s.exec("DELETE FROM %s_refs", table)
	}
	s.exec("DELETE FROM %s_copy", table)
}

// constraintOf returns how an error names the constraint of [site.reference].
func (s *site) constraintOf(table string) string {
	if s.db.OneWriter {
		return "FOREIGN KEY constraint failed"
	}
	return "keeps_" + table
}

// reject creates a trigger on SQLite that fails with "rejected by the test".
func (s *site) reject(event, table, when string) {
	s.t.Helper()
	s.exec("CREATE TRIGGER reject_%s_%s BEFORE %[1]s ON %[2]s WHEN %s BEGIN SELECT RAISE(ABORT, 'rejected by the test'); END", event, table, when)
}

func problemsOf(rt *settle.Runtime) string {
	var all strings.Builder
	for _, s := range rt.Symptoms() {
		fmt.Fprintln(&all, s.Severity, s.Kind, s.Source, s.Text, s.Err)
	}
	return all.String()
}

// staysReady checks every second, for the given time, that a runtime is ready. It must then list a problem
// that contains want.
func staysReady(t *testing.T, rt *settle.Runtime, during time.Duration, want string) {
	t.Helper()
	for range during / time.Second {
		require.NoError(t, rt.Ready())
		time.Sleep(time.Second)
	}
	assert.Contains(t, problemsOf(rt), want)
}

func serviceErrors(rt *settle.Runtime) (all string) {
	for _, s := range rt.Services() {
		all += fmt.Sprintln(s.Source, s.Err)
	}
	return all
}
