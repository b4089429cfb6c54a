package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestMain(m *testing.M) { sqltest.Main(m, roles) }

// store is the kind and URL of a database that is private to one test.
type store struct {
	kind, url string
	pool      *pgxpool.Pool // of PostgreSQL on the fake clock
}

// database is an open store.
type database struct {
	outbox.DB
	kind  string
	close func() error
	begin func(ctx context.Context) (transaction, error)
}

// transaction wraps a driver transaction, as the application would begin it.
type transaction struct {
	engine.Execer
	commit, rollback func() error
}

const (
	inSQLite   = sqltest.SQLite
	inPostgres = sqltest.Postgres
	inMySQL    = sqltest.MySQL
	inMariaDB  = sqltest.MariaDB
)

// lease is for tests on the fake clock that count the attempts of parked records.
const lease = 2 * time.Second

// eachStore runs a test on SQLite and PostgreSQL. In make test-all it adds MySQL and MariaDB.
func eachStore(t *testing.T, test func(t *testing.T, s store)) {
	kinds := []string{inSQLite, inPostgres}
	if services.All() {
		kinds = append(kinds, inMySQL, inMariaDB)
	}
	onStores(t, kinds, test)
}

var allKinds = []string{inSQLite, inPostgres, inMySQL, inMariaDB}

// everyStore runs a test on every kind of database.
func everyStore(t *testing.T, test func(t *testing.T, s store)) {
	onStoresIn(t, sqltest.LongOnMariaDB, allKinds, test)
}

func onStores(t *testing.T, kinds []string, test func(t *testing.T, s store)) {
	onStoresIn(t, sqltest.ExtendedOnMySQL, kinds, test)
}

// onStoresIn is like onStores, with other tiers for the kinds.
func onStoresIn(t *testing.T, tiers services.Tiers, kinds []string, test func(t *testing.T, s store)) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			tiers.Declare(t, kind)
			t.Parallel() // most of a test is waiting
			test(t, newStore(t, kind))
		})
	}
}

// some scales a record count down for SQLite, which is slow under the race detector.
func (s store) some(n int) int {
	if s.kind == inSQLite {
		return n / 5
	}
	return n
}

// newStore creates an empty database of the given kind.
func newStore(t testing.TB, kind string) store {
	t.Helper()
	return store{kind: kind, url: sqltest.NewDatabase(t, kind)}
}

// onFakeClock runs a test with an empty store on the fake clock.
func (s store) onFakeClock(t *testing.T, test func(t *testing.T, s store)) {
	t.Helper()
	sqltest.OnFakeClock(t, s.kind, s.url, func(t *testing.T, connect func() *sqltest.ClockLine) {
		line := connect()
		test(t, store{kind: s.kind, url: line.DSN, pool: line.Pool})
	})
}

func (s store) openPostgres(o postgres.Options) (*postgres.DB, error) {
	if s.pool != nil {
		return postgres.Wrap(s.pool, o)
	}
	return postgres.Open(s.url, o)
}

// connect opens a store.
func connect(s store) (*database, error) {
	switch s.kind {
	case inSQLite:
		db, err := sqlite.Open(s.url, sqlite.Options{Poll: 50 * time.Millisecond})
		if err != nil {
			return nil, err
		}
		return &database{db, s.kind, db.Close, func(ctx context.Context) (transaction, error) {
			tx, err := db.SQL().BeginTx(ctx, nil)
			if err != nil {
				return transaction{}, err
			}
			return transaction{driver.SQLTx(tx), tx.Commit, tx.Rollback}, nil
		}}, nil
	case inPostgres:
		db, err := s.openPostgres(postgres.Options{Poll: 50 * time.Millisecond})
		if err != nil {
			return nil, err
		}
		var begun atomic.Int64
		return &database{db, s.kind, db.Close, func(ctx context.Context) (transaction, error) {
			if begun.Add(1)%2 == 0 { // alternate between database/sql and pgx transactions
				tx, err := db.SQL().BeginTx(ctx, nil)
				if err != nil {
					return transaction{}, err
				}
				return transaction{postgres.SQLTx(tx), tx.Commit, tx.Rollback}, nil
			}
			tx, err := db.Pool().Begin(ctx)
			if err != nil {
				return transaction{}, err
			}
			return transaction{postgres.Tx(tx), func() error { return tx.Commit(ctx) }, func() error { return tx.Rollback(ctx) }}, nil
		}}, nil
	}
	db, err := mysql.Open(s.url, mysql.Options{Poll: 50 * time.Millisecond})
	if err != nil {
		return nil, err
	}
	return &database{db, s.kind, db.Close, func(ctx context.Context) (transaction, error) {
		tx, err := db.SQL().BeginTx(ctx, nil)
		if err != nil {
			return transaction{}, err
		}
		return transaction{mysql.Tx(tx), tx.Commit, tx.Rollback}, nil
	}}, nil
}

func (s store) open(t testing.TB) *database {
	t.Helper()
	db, err := connect(s)
	require.NoError(t, err)
	sqltest.AllowFallbacks(t, "outbox publish") // the publishers are fakes, and run no statement
	sqltest.FailOnFallback(t, db.Database())
	t.Cleanup(func() { require.NoError(t, db.close()) })
	return db
}

func (db *database) exec(t testing.TB, sql string, args ...any) {
	t.Helper()
	sqltest.Exec(t, db.Database(), sql, args...)
}

// record records messages in one transaction, commits it and wakes the relay.
func (db *database) record(t testing.TB, box *outbox.Box, msgs ...settle.Message) {
	t.Helper()
	tx, err := db.begin(context.Background())
	require.NoError(t, err)
	if err := box.Record(context.Background(), tx, msgs...); err != nil {
		_ = tx.rollback()
		require.NoError(t, err)
	}
	require.NoError(t, tx.commit())
	box.Wake()
}

// newBox creates an outbox and its tables. Its events and log output go to log.
func newBox(t testing.TB, db *database, table outbox.Table, log *events) *outbox.Box {
	t.Helper()
	box := outbox.New(db, table, log.options())
	require.NoError(t, box.CreateTable(context.Background()))
	return box
}

// nameOf is the name of a box's table.
func nameOf(box *outbox.Box) string { return strings.Split(box.Name(), `"`)[1] }

func standard(t testing.TB, s store) (*database, *outbox.Box, *events) {
	t.Helper()
	db := s.open(t)
	log := new(events)
	return db, newBox(t, db, outbox.Standard("outbox"), log), log
}

// events collects the events and the log output of an outbox.
type events struct {
	mu   sync.Mutex // guards the fields below
	seen map[outbox.EventKind][]outbox.Event
	text strings.Builder
}

func (e *events) options() outbox.Options {
	return outbox.Options{Observe: e.observe, Logger: slog.New(slog.NewTextHandler(e, nil))}
}

func (e *events) observe(event outbox.Event) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.seen == nil {
		e.seen = make(map[outbox.EventKind][]outbox.Event)
	}
	e.seen[event.Kind] = append(e.seen[event.Kind], event)
}

// count returns the number of events of a kind.
func (e *events) count(kind outbox.EventKind) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.seen[kind])
}

func (e *events) Write(p []byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.text.Write(p)
}

func (e *events) log() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.text.String()
}

// of returns the events of a kind.
func (e *events) of(kind outbox.EventKind) []outbox.Event {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.seen[kind])
}

// start runs a relay until the returned function is called or the test ends. A relay without a
// Pause does not resend unmarked records, so that a slow test sees no extra copies. Done
// defaults to OnMark.
func start(t testing.TB, r *outbox.Relay) (stop func()) {
	t.Helper()
	if r.Done == 0 {
		r.Done = outbox.OnMark
	}
	if r.Pause == 0 && r.MaxPause == 0 {
		r.Pause = time.Hour
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		assert.NoError(t, <-done)
	})
	t.Cleanup(stop)
	return stop
}

// sentCopy is a message that the fake broker accepted.
type sentCopy struct {
	settle.Message
	id string // the record's
	at time.Time
}

// publishFunc adapts a function to settle.Publisher.
type publishFunc func(context.Context, ...settle.Message) error

func (f publishFunc) Publish(ctx context.Context, msgs ...settle.Message) error {
	return f(ctx, msgs...)
}

// fakePublisher simulates failures that a real broker cannot produce on demand. The tests against a
// real broker are in rabbit_test.go.
type fakePublisher struct {
	answer func(settle.Message) error // called for each message; a nil result accepts it

	mu     sync.Mutex // guards the fields below
	taken  []sentCopy
	calls  int
	offers int
}

func (s *fakePublisher) Publish(_ context.Context, msgs ...settle.Message) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls++
	failed := &settle.PublishError{Total: len(msgs)}
	for i, m := range msgs {
		s.offers++
		var err error
		if s.answer != nil {
			err = s.answer(m)
		}
		if err != nil {
			failed.Failed = append(failed.Failed, settle.FailedMessage{Index: i, Err: err})
			continue
		}
		s.taken = append(s.taken, sentCopy{m, m.Headers.Get(outbox.DefaultHeader), time.Now()})
	}
	if len(failed.Failed) > 0 {
		return failed
	}
	return nil
}

// copies returns the messages accepted so far.
func (s *fakePublisher) copies() []sentCopy {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]sentCopy(nil), s.taken...)
}

// await waits until n messages have been accepted.
func (s *fakePublisher) await(t testing.TB, n int) []sentCopy {
	t.Helper()
	require.Eventually(t, func() bool { return len(s.copies()) >= n }, sqltest.Deadline, time.Millisecond, "%d messages", n)
	return s.copies()
}

func bodies(all []sentCopy) []string {
	var texts []string
	for _, c := range all {
		texts = append(texts, string(c.Body))
	}
	return texts
}

// awaitCounts waits until Box.Count returns want.
func awaitCounts(t testing.TB, box *outbox.Box, want outbox.Counts) {
	t.Helper()
	var got outbox.Counts
	ok := func() bool {
		var err error
		got, err = box.Count(context.Background())
		return err == nil && got == want
	}
	deadline := time.Now().Add(sqltest.Deadline)
	for pause := 5 * time.Millisecond; !ok() && time.Now().Before(deadline); pause = min(pause*5/4, 100*time.Millisecond) {
		time.Sleep(pause)
	}
	require.Equal(t, want, got)
}

func text(s string) settle.Message { return settle.Message{To: "orders", Body: []byte(s)} }

func texts(n int, prefix string) []settle.Message {
	all := make([]settle.Message, n)
	for i := range all {
		all[i] = text(fmt.Sprintf("%s%d", prefix, i))
	}
	return all
}

var errBroken = errors.New("broken")
