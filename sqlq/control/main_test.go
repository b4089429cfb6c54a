package control

import (
	"context"
	"log/slog"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestMain(m *testing.M) {
	sqltest.Main(m, map[string]func([]string) error{"worker": workerProcess})
}

var silent = slog.New(slog.DiscardHandler)

type closingDB interface {
	DB
	Close() error
}

func openURL(kind, url string) (closingDB, error) {
	switch kind {
	case sqltest.SQLite:
		return sqlite.Open(url, sqlite.Options{})
	case sqltest.Postgres:
		return postgres.Open(url, postgres.Options{})
	default:
		return mysql.Open(url, mysql.Options{})
	}
}

// fleet is a database with a control table, and an in-memory queue for several runtimes.
type fleet struct {
	t         *testing.T
	kind, url string
	db        DB
	ctl       *Control
	broker    *settlemem.Broker
	queue     *settlemem.Queue
}

func newFleet(t *testing.T, kind string) *fleet {
	f := &fleet{t: t, kind: kind, url: sqltest.NewDatabase(t, kind), broker: &settlemem.Broker{Delay: settle.DelayBySource}}
	f.db = f.open(f.url)
	f.queue = f.broker.Queue("jobs")
	f.ctl = New(f.db, Options{Logger: silent})
	require.NoError(t, f.ctl.CreateTable(t.Context()))
	return f
}

func eachDatabase(t *testing.T, test func(*testing.T, *fleet)) {
	eachDatabaseIn(t, sqltest.LongOnMariaDB, test)
}

// eachDatabaseIn is like eachDatabase, with other tiers for the databases.
func eachDatabaseIn(t *testing.T, tiers services.Tiers, test func(*testing.T, *fleet)) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			tiers.Declare(t, kind)
			t.Parallel()
			test(t, newFleet(t, kind))
		})
	}
}

// onFakeClock runs a test with the fleet's database on the fake clock. Each call of connect opens
// another DB, and returns it with the line that carries its connections.
func (f *fleet) onFakeClock(test func(t *testing.T, f *fleet, connect func() (DB, *sqltest.ClockLine))) {
	sqltest.OnFakeClock(f.t, f.kind, f.url, func(t *testing.T, newLine func() *sqltest.ClockLine) {
		inside := &fleet{t: t, kind: f.kind, broker: &settlemem.Broker{Delay: settle.DelayBySource}}
		connect := func() (DB, *sqltest.ClockLine) {
			line := newLine()
			if f.kind != sqltest.Postgres {
				return inside.open(line.DSN), line
			}
			db, err := postgres.Wrap(line.Pool, postgres.Options{})
			require.NoError(t, err)
			return inside.adopt(db), line
		}
		inside.db, _ = connect()
		inside.queue = inside.broker.Queue("jobs")
		inside.ctl = New(inside.db, Options{Logger: silent})
		test(t, inside, connect)
	})
}

func (f *fleet) open(url string) DB {
	db, err := openURL(f.kind, url)
	require.NoError(f.t, err)
	return f.adopt(db)
}

// adopt closes db when the test ends.
func (f *fleet) adopt(db closingDB) DB {
	sqltest.FailOnFallback(f.t, db.Database())
	f.t.Cleanup(func() { assert.NoError(f.t, db.Close()) })
	return db
}

// replica is a runtime with its own Control, like another process.
type replica struct {
	*settle.Subscription
	rt   *settle.Runtime
	stop func()
}

// options dead-letter a message as soon as it spends an attempt.
func options(workers int) settle.Options {
	return settle.Options{Workers: workers, Prefetch: workers, MaxAttempts: 1, DeadLetter: "jobs.dead"}
}

func (f *fleet) start(h settle.Handler, o settle.Options) *replica {
	return f.run(New(f.db, Options{Logger: silent}), func(rt *settle.Runtime) *settle.Subscription { return rt.Handle(f.queue, h, o) })
}

func (f *fleet) run(ctl *Control, register func(*settle.Runtime) *settle.Subscription) *replica {
	r := &replica{rt: &settle.Runtime{Control: ctl, Logger: silent}}
	r.Subscription = register(r.rt)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- r.rt.Run(ctx) }()
	r.stop = sync.OnceFunc(func() {
		cancel()
		assert.NoError(f.t, <-done)
	})
	f.t.Cleanup(r.stop)
	f.await("the runtime to start", func() bool { return r.rt.Ready() == nil })
	return r
}

func (f *fleet) await(what string, holds func() bool) {
	f.t.Helper()
	require.Eventually(f.t, holds, services.Patience(20*time.Second), 5*time.Millisecond, "waiting for %s", what)
}

func (f *fleet) limit(l Limit) { require.NoError(f.t, f.ctl.SetLimit(f.t.Context(), "jobs", l)) }

func (f *fleet) publish(n int, m settle.Message) {
	for i := range n {
		m.ID = m.Key + strconv.Itoa(i)
		require.NoError(f.t, f.queue.Publish(f.t.Context(), m))
	}
}

// finished waits until every message was handled, and checks that none spent an attempt.
func (f *fleet) finished() {
	f.t.Helper()
	f.await("an empty queue", func() bool { return f.queue.Len() == 0 })
	assert.Empty(f.t, f.broker.Queue("jobs.dead").Messages())
}

// meter is a handler that counts concurrent calls by Delivery.Key, and under the empty key in total.
type meter struct {
	mu            sync.Mutex
	running, peak map[string]int
	done          map[string]int
	proceed       chan struct{} // a call returns when it receives from it
}

func newMeter() *meter {
	return &meter{running: map[string]int{}, peak: map[string]int{}, done: map[string]int{}, proceed: make(chan struct{})}
}

func (m *meter) handle(ctx context.Context, d *settle.Delivery) settle.Outcome {
	m.add(d.Key, 1)
	defer m.add(d.Key, -1)
	if d.Key == "free" {
		return settle.Ack()
	}
	select {
	case <-m.proceed:
		return settle.Ack()
	case <-ctx.Done():
		return settle.Retry(context.Cause(ctx))
	}
}

func (m *meter) add(key string, n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for k := range map[string]bool{"": true, key: true} {
		m.running[k] += n
		m.peak[k] = max(m.peak[k], m.running[k])
		m.done[k] += max(0, -n)
	}
}

func (m *meter) get(from map[string]int, key string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return from[key]
}

func (m *meter) runs(key string, n int) func() bool {
	return func() bool { return m.get(m.running, key) == n }
}
