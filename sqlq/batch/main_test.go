package batch

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestMain(m *testing.M) {
	sqltest.Main(m, map[string]func([]string) error{"worker": workerProcess})
}

var (
	// A member's argument tells its handler how to end; see [handle].
	member = job.Define[string]("member")
	// Completion jobs go to a queue that nobody consumes, so that tests can count them.
	done   = job.Define[string]("done", job.Defaults(job.To("done")))
	silent = slog.New(slog.DiscardHandler)
)

type txHandler = func(context.Context, engine.Execer, *settle.Delivery) settle.Outcome

// testDB hides the differences between the database packages.
type testDB struct {
	*engine.Database
	close    func() error
	handleTx func(*settle.Runtime, sqlq.Table, txHandler, settle.Options)
}

func openDatabase(kind, url string) (testDB, error) {
	switch kind {
	case sqltest.SQLite:
		db, err := sqlite.Open(url, sqlite.Options{})
		if err != nil {
			return testDB{}, err
		}
		return testDB{db.Database(), db.Close, func(rt *settle.Runtime, t sqlq.Table, h txHandler, o settle.Options) {
			o.Workers = 1
			o.Timeout = 14 * time.Second
			sqlite.HandleTx(rt, db.Queue(t), adapt(h, sqlite.Tx), o)
		}}, nil
	case sqltest.Postgres:
		db, err := postgres.Open(url, postgres.Options{})
		if err != nil {
			return testDB{}, err
		}
		return testDB{db.Database(), db.Close, func(rt *settle.Runtime, t sqlq.Table, h txHandler, o settle.Options) {
			postgres.HandleTx(rt, db.Queue(t), adapt(h, postgres.Tx), o)
		}}, nil
	}
	db, err := mysql.Open(url, mysql.Options{})
	if err != nil {
		return testDB{}, err
	}
	return testDB{db.Database(), db.Close, func(rt *settle.Runtime, t sqlq.Table, h txHandler, o settle.Options) {
		mysql.HandleTx(rt, db.Queue(t), adapt(h, mysql.Tx), o)
	}}, nil
}

func adapt[T any](h txHandler, execer func(T) engine.Execer) func(context.Context, T, *settle.Delivery) settle.Outcome {
	return func(ctx context.Context, tx T, d *settle.Delivery) settle.Outcome { return h(ctx, execer(tx), d) }
}

// fixture is a database of its own with the table jobs and its batches. No service runs unless a
// test starts it, so tests decide when a batch may finish.
type fixture struct {
	*Batches
	t         *testing.T
	kind, url string
	testDB    testDB
}

func eachDatabase(t *testing.T, test func(*testing.T, *fixture)) {
	eachDatabaseIn(t, sqltest.LongOnMariaDB, test)
}

// eachDatabaseIn is like eachDatabase, with other tiers for the databases.
func eachDatabaseIn(t *testing.T, tiers services.Tiers, test func(*testing.T, *fixture)) {
	eachIn(t, tiers, test, sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB)
}

// eachServer is for tests with concurrent transactions.
func eachServer(t *testing.T, test func(*testing.T, *fixture)) {
	eachIn(t, sqltest.ExtendedOnMySQL, test, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB)
}

func each(t *testing.T, test func(*testing.T, *fixture), kinds ...string) {
	eachIn(t, nil, test, kinds...)
}

func eachIn(t *testing.T, tiers services.Tiers, test func(*testing.T, *fixture), kinds ...string) {
	t.Parallel()
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			tiers.Declare(t, kind)
			t.Parallel()
			f := &fixture{t: t, kind: kind, url: sqltest.NewDatabase(t, kind)}
			var err error
			f.testDB, err = openDatabase(kind, f.url)
			require.NoError(t, err)
			sqltest.FailOnFallback(t, f.testDB.Database)
			t.Cleanup(func() { assert.NoError(t, f.testDB.close()) })
			f.Batches = New(f.queue("work"), Options{Every: 10 * time.Millisecond})
			require.NoError(t, f.jobs.CreateTable(t.Context()))
			require.NoError(t, f.CreateTable(t.Context()))
			test(t, f)
		})
	}
}

func (f *fixture) queue(name string) *engine.Queue {
	return engine.NewQueue(f.testDB.Database, sqlq.Jobs("jobs", name))
}

// open creates a batch with every kind of completion job but OnUnknown, and adds members.
func (f *fixture) open(members ...string) *Batch {
	f.t.Helper()
	b, err := f.Create(f.t.Context(), OnFinish(done, "finish"), OnSuccess(done, "success"), OnFailure(done, "failure"))
	require.NoError(f.t, err)
	_, err = member.EnqueueMany(f.t.Context(), b, members)
	require.NoError(f.t, err)
	return b
}

func (f *fixture) closed(members ...string) *Batch {
	f.t.Helper()
	b := f.open(members...)
	require.NoError(f.t, b.Close(f.t.Context()))
	return b
}

func handle(_ context.Context, d *settle.Delivery) settle.Outcome {
	switch how, _ := member.Decode(d); {
	case how == "drop":
		return settle.Drop(nil)
	case how == "dead":
		return settle.DeadLetter(errors.New("invalid row"))
	case how == "later":
		return settle.RetryAfter(time.Hour, errors.New("busy"))
	case how == "snooze":
		return settle.Snooze(time.Hour)
	case how == "retry" && d.Attempt == 1:
		return settle.Retry(errors.New("busy"))
	}
	return settle.Ack()
}

func ack(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }

var options = settle.Options{Workers: 4, MaxAttempts: 5, DeadLetter: "rejected"} // not named like a dead-letter queue

// start runs a runtime until the test ends or stop is called.
func (f *fixture) start(register func(*settle.Runtime)) (stop func()) {
	rt := &settle.Runtime{Logger: silent}
	register(rt)
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- rt.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		assert.NoError(f.t, <-result)
	})
	f.t.Cleanup(stop)
	return stop
}

func (f *fixture) consume(q *engine.Queue, h settle.Handler) (stop func()) {
	return f.start(func(rt *settle.Runtime) { rt.Handle(q, h, options) })
}

func (f *fixture) await(what string, holds func() bool) {
	f.t.Helper()
	require.Eventually(f.t, holds, services.Patience(10*time.Second), 10*time.Millisecond, "waiting for %s", what)
}

func (f *fixture) status(b *Batch) Status {
	f.t.Helper()
	st, err := b.Status(f.t.Context())
	assert.NoError(f.t, err)
	return st
}

func (f *fixture) awaitCounts(b *Batch, want Counts) {
	f.t.Helper()
	require.EventuallyWithT(f.t, func(t *assert.CollectT) { assert.Equal(t, want, f.status(b).Counts) }, services.Patience(10*time.Second), 10*time.Millisecond)
}

func (f *fixture) store() *store {
	f.t.Helper()
	s, err := f.Batches.open(f.t.Context(), f.db.DB)
	require.NoError(f.t, err)
	return s
}

// poll does the work of one poll of the service.
func (f *fixture) poll() {
	f.t.Helper()
	_, err := finishAll(f.t.Context(), f.store())
	assert.NoError(f.t, err)
}

// waits checks that a batch cannot finish, even if a poll had found it without pending members.
func (f *fixture) waits(b *Batch) {
	f.t.Helper()
	result, err := f.store().finish(f.t.Context(), b.id)
	require.NoError(f.t, err)
	require.False(f.t, result.done, "the batch finished early")
}

// finishes polls until the batch has finished, and checks its status and its completion jobs.
func (f *fixture) finishes(b *Batch, state State, counts Counts, jobs ...string) {
	f.t.Helper()
	f.await("the batch to finish", func() bool { f.poll(); return !f.status(b).Finished.IsZero() })
	f.poll()
	st := f.status(b)
	assert.Equal(f.t, state, st.State)
	assert.Equal(f.t, counts, st.Counts)
	var got []string
	for _, d := range f.completions() {
		if carried, ok := Finished(d); assert.True(f.t, ok) && carried.ID == b.id {
			assert.Equal(f.t, st, carried)
			assert.Equal(f.t, done.Name(), d.Type)
			name, err := done.Decode(d)
			assert.NoError(f.t, err)
			got = append(got, name)
		}
	}
	assert.ElementsMatch(f.t, jobs, got)
}

func (f *fixture) completions() (all []*settle.Delivery) {
	f.t.Helper()
	page, _, err := f.queue("done").List(f.t.Context(), sqlq.ListQuery{Limit: 1000})
	require.NoError(f.t, err)
	for _, info := range page {
		d := new(settle.Delivery)
		d.Type = info.Message.Type
		d.Body = info.Message.Body
		d.Headers = info.Message.Headers
		all = append(all, d)
	}
	return all
}

func (f *fixture) sql(text string) {
	f.t.Helper()
	require.NoError(f.t, f.db.Commit(f.t.Context(), func(tx engine.Execer) error {
		_, err := tx.Exec(f.t.Context(), text)
		return err
	}))
}

func (f *fixture) redrive(from, to string) {
	f.t.Helper()
	result, err := deadletter.Redrive(f.t.Context(), f.queue(to).DeadLetters(from), deadletter.Filter{AllowLive: true}, deadletter.Options{To: to})
	require.NoError(f.t, err)
	require.Positive(f.t, result.Done)
}

// transaction is an application's transaction.
type transaction struct {
	*sql.Tx
	in engine.Execer
}

// begin starts a transaction on a pool of its own, and takes its snapshot.
func (f *fixture) begin(level sql.IsolationLevel) transaction {
	f.t.Helper()
	driver := "mysql"
	execer := mysql.Tx
	if f.kind == sqltest.Postgres {
		driver = "pgx"
		execer = postgres.SQLTx
	}
	pool, err := sql.Open(driver, f.url)
	require.NoError(f.t, err)
	f.t.Cleanup(func() { assert.NoError(f.t, pool.Close()) })
	tx, err := pool.BeginTx(f.t.Context(), &sql.TxOptions{Isolation: level})
	require.NoError(f.t, err)
	f.t.Cleanup(func() { _ = tx.Rollback() })
	require.NoError(f.t, tx.QueryRow("SELECT count(*) FROM jobs").Scan(new(int)))
	return transaction{tx, execer(tx)}
}
