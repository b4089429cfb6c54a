package compat

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var kinds = []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB}

// tenant is the header value of the fixtures' messages.
const tenant = "müller & 'sons'"

// fixture is a database that holds the tables of a released version.
type fixture struct {
	db      outbox.DB
	version int
	dump    string // the SQL that created the tables
	markIn  func(context.Context, engine.Execer, *settle.Delivery) (bool, error)
}

// restore runs the SQL of a fixture in a new database. It returns the database's DSN and that SQL.
func restore(t *testing.T, kind, name string) (dsn string, dump []byte) {
	dsn = sqltest.NewDatabase(t, kind)
	dump, err := os.ReadFile(fmt.Sprintf("testdata/%s-%s.sql", name, kind))
	require.NoError(t, err)
	var db *sql.DB
	switch kind {
	case sqltest.SQLite:
		db, err = sql.Open("sqlite", dsn)
	case sqltest.Postgres:
		db, err = sql.Open("pgx", dsn)
	default:
		db, err = sql.Open("mysql", dsn+"?multiStatements=true")
	}
	require.NoError(t, err)
	defer db.Close()
	_, err = db.ExecContext(t.Context(), string(dump))
	require.NoError(t, err)
	return dsn, dump
}

func load(t *testing.T, kind string, version int) fixture {
	return loadNamed(t, kind, fmt.Sprint("v", version), version)
}

// loadNamed restores and opens a fixture whose highest migration is version.
func loadNamed(t *testing.T, kind, name string, version int) fixture {
	dsn, dump := restore(t, kind, name)
	switch kind {
	case sqltest.SQLite:
		db, err := sqlite.Open(dsn, sqlite.Options{})
		require.NoError(t, err)
		return newFixture(t, db, db.Close, version, dump)
	case sqltest.Postgres:
		db, err := postgres.Open(dsn, postgres.Options{})
		require.NoError(t, err)
		return newFixture(t, db, db.Close, version, dump)
	}
	db, err := mysql.Open(dsn, mysql.Options{})
	require.NoError(t, err)
	return newFixture(t, db, db.Close, version, dump)
}

func newFixture[T any](t *testing.T, db inbox.DB[T], closeDB func() error, version int, dump []byte) fixture {
	t.Cleanup(func() { assert.NoError(t, closeDB()) })
	return fixture{db, version, string(dump), inbox.New(db, inbox.Options{Consumer: "billing", Logger: sqltest.Quiet}).MarkIn}
}

func (f fixture) queue(group string) *engine.Queue {
	return engine.NewQueue(f.db.Database(), sqlq.Standard("jobs", group))
}

func (f fixture) outbox() *outbox.Box {
	return outbox.New(f.db, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
}

// migrate applies the migrations that came after the fixture, and reports whether there were any.
func (f fixture) migrate(t *testing.T) (changed bool) {
	for _, m := range slices.Concat(f.queue("main").Migrations(), f.outbox().Migrations()) {
		if m.Version > f.version {
			for _, statement := range m.Up {
				sqltest.Exec(t, f.db.Database(), statement)
			}
			changed = true
		}
	}
	return changed
}

// log records a value for each message body, in the order of arrival.
type log struct {
	mu     sync.Mutex
	values map[string][]int
}

func (l *log) add(body []byte, value int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.values == nil {
		l.values = map[string][]int{}
	}
	l.values[string(body)] = append(l.values[string(body)], value)
}

func (l *log) await(t *testing.T, bodies int) {
	t.Helper()
	assert.Eventually(t, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(l.values) >= bodies
	}, sqltest.Deadline, 5*time.Millisecond)
}

// The other versions exist only between migrations: each was released together with a later one.
func TestReleasedTables_Open(t *testing.T) {
	services.Extended(t)
	for _, kind := range kinds {
		for _, version := range []int{1, 2, 4, 5, 6, 16, 20} {
			for _, mode := range []string{"unchanged", "migrated"} {
				t.Run(fmt.Sprintf("%s/v%d/%s", kind, version, mode), func(t *testing.T) {
					t.Parallel()
					if kind != sqltest.SQLite && version != 1 && (version < 16 || mode == "migrated") {
						services.TestAll(t) // CI has the oldest and the two newest formats on each server
					}
					f := load(t, kind, version)
					if mode == "migrated" && !f.migrate(t) {
						return // the same as "unchanged"
					}
					t.Run("queue", f.testQueue)
					t.Run("outbox", f.testOutbox)
					if version >= 5 {
						t.Run("inbox", f.testInbox)
						t.Run("schedules", f.testSchedules)
					}
					if version >= 6 {
						t.Run("typed jobs", f.testTypedJobs)
						t.Run("control", f.testControl)
					}
					if version >= 16 {
						t.Run("job records", f.testRecords)
						t.Run("steps", f.testSteps)
						t.Run("batches", f.testBatches)
						t.Run("worker reports", f.testReports)
					}
					if version >= 20 {
						t.Run("crash counts", f.testCrashCounts)
						t.Run("crash limit", f.testCrashLimit)
						t.Run("repeated step names", f.testRepeatedSteps)
					}
				})
			}
		}
	}
}

func (f fixture) testQueue(t *testing.T) {
	ctx := t.Context()
	q := f.queue("main")
	require.NoError(t, q.CreateTable(ctx))
	attempts := map[string][]int{"ready": {1}, "\x00\xffbinary": {1}, "retried": {2}, "crashed": {2}, "dead": {1}, "new": {1}}
	if f.version >= 4 {
		attempts["unique"] = []int{1}
		attempts["unique-window"] = []int{1}
		for _, key := range []settle.Unique{{Key: "order-1", Tell: true}, {Key: "order-2", For: time.Hour, Tell: true}} {
			assert.ErrorIs(t, q.Publish(ctx, settle.Message{Body: []byte("duplicate"), Unique: key}), settle.ErrDuplicate)
		}
	}
	if f.version >= 5 {
		attempts["expiring"] = []int{1} // and not "expired"
	}

	letters, _, err := deadletter.List(ctx, q.DeadLetters("dead"), deadletter.Query{})
	require.NoError(t, err)
	require.Len(t, letters, 1)
	assert.Contains(t, letters[0].Cause, "card declined")
	_, err = deadletter.Redrive(ctx, q.DeadLetters("dead"), deadletter.Filter{IDs: []string{letters[0].ID}}, deadletter.Options{To: "main"})
	require.NoError(t, err)
	require.NoError(t, q.Publish(ctx, settle.Message{Body: []byte("new")}))

	var delivered log
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		for _, group := range []string{"main", "crashed", "leased"} {
			rt.Handle(f.queue(group), func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if body := string(d.Body); body != "new" && body != "\x00\xffbinary" {
					assert.Equal(t, "key-"+body, d.Key)
					assert.Equal(t, tenant, d.Headers["tenant"], body)
				}
				delivered.add(d.Body, d.Attempt)
				return settle.Ack()
			}, settle.Options{Workers: 1, MaxAttempts: 5, DeadLetter: "dead"})
		}
	})
	delivered.await(t, len(attempts))
	require.NoError(t, stop())
	assert.Equal(t, attempts, delivered.values)

	left := map[string]sqlq.State{}
	for _, group := range []string{"main", "crashed", "leased"} {
		page, _, err := f.queue(group).List(ctx, sqlq.ListQuery{})
		require.NoError(t, err)
		for _, info := range page {
			left[string(info.Message.Body)] = info.State
		}
	}
	assert.Equal(t, map[string]sqlq.State{"delayed": sqlq.StateDelayed, "backing-off": sqlq.StateDelayed, "leased": sqlq.StateInFlight}, left)
}

type publisher func(settle.Message)

func (p publisher) Publish(_ context.Context, msgs ...settle.Message) error {
	for _, m := range msgs {
		p(m)
	}
	return nil
}

func (f fixture) testOutbox(t *testing.T) {
	ctx := t.Context()
	box := f.outbox()
	require.NoError(t, box.CreateTable(ctx))
	counts, err := box.Count(ctx)
	require.NoError(t, err)
	assert.Equal(t, outbox.Counts{Waiting: 3, SetAside: 1}, counts) // waiting: unsent, unmarked and delayed
	letters, _, err := deadletter.List(ctx, box.DeadLetters(), deadletter.Query{})
	require.NoError(t, err)
	var ids, bodies []string
	for _, letter := range letters {
		ids = append(ids, letter.ID)
		bodies = append(bodies, string(letter.Message.Body))
	}
	require.ElementsMatch(t, []string{"set-aside", "dead"}, bodies)
	_, err = box.Redrive(ctx, ids...)
	require.NoError(t, err)

	var sent log
	relay := &outbox.Relay{Box: box, Done: outbox.OnConfirm, Publisher: publisher(func(m settle.Message) {
		assert.Equal(t, []any{"orders", "key-" + string(m.Body), tenant}, []any{m.To, m.Key, m.Headers["tenant"]})
		sent.add(m.Body, 1)
	})}
	stop := start(t, relay.Run)
	assert.Eventually(t, func() bool {
		counts, err := box.Count(ctx)
		return err == nil && counts == outbox.Counts{Waiting: 1}
	}, sqltest.Deadline, 10*time.Millisecond)
	stop()
	assert.Equal(t, map[string][]int{"unsent": {1}, "unmarked": {1}, "set-aside": {1}, "dead": {1}}, sent.values)
	purged, err := box.Purge(ctx, 0)
	require.NoError(t, err)
	assert.EqualValues(t, 5, purged, "the four above, and the record that the release marked")
}

func (f fixture) testInbox(t *testing.T) {
	db := f.db.Database()
	for id, want := range map[string]bool{"payment-1": false, "payment-2": true} {
		require.NoError(t, db.Transact(t.Context(), db.DB, func(tx engine.Execer) error {
			first, err := f.markIn(t.Context(), tx, &settle.Delivery{ID: id})
			assert.Equal(t, want, first, id)
			return err
		}))
	}
}

// Each schedule resumes at the first time that the release did not publish.
func (f fixture) testSchedules(t *testing.T) {
	times := func(group string) (unix []int64) {
		page, _, err := f.queue(group).List(t.Context(), sqlq.ListQuery{Limit: 20})
		assert.NoError(t, err)
		for _, info := range page {
			n, err := strconv.ParseInt(string(info.Message.Body), 10, 64)
			assert.NoError(t, err)
			unix = append(unix, n)
		}
		return unix
	}
	entry := func(name string, when schedule.When) schedule.Entry {
		return schedule.Entry{
			Name: name, When: when, To: f.queue(name), Missed: schedule.MissedAll,
			Message: func(at time.Time) settle.Message { return settle.Message{Body: fmt.Append(nil, at.Unix())} },
		}
	}
	released := times("seconds")
	require.NotEmpty(t, released)
	// One scheduler for each entry: catching up on every second since the release takes a long time.
	for _, e := range []schedule.Entry{
		entry("seconds", schedule.Every(time.Second)),
		entry("minutes", schedule.Cron("* * * * mon-sat,sun", "Europe/Berlin")),
	} {
		before := len(times(e.Name))
		stop := start(t, (&schedule.Scheduler{DB: f.db, Logger: sqltest.Quiet, Entries: []schedule.Entry{e}}).Run)
		assert.Eventually(t, func() bool { return len(times(e.Name)) > before }, sqltest.Deadline, 10*time.Millisecond)
		stop()
	}
	for i, at := range times("seconds") {
		assert.Equal(t, released[0]+int64(i), at)
	}
	minutes := times("minutes")
	require.NotEmpty(t, minutes)
	assert.InDelta(t, released[0]+30, minutes[0], 31, "the first minute after the schedule was created")
}

// start calls run in a goroutine. The returned function stops it and waits.
func start(t *testing.T, run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- run(ctx) }()
	return func() {
		cancel()
		assert.NoError(t, <-done)
	}
}
