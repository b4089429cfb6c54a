package outbox_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file tests database outages, missing privileges and changes made by other programs.

// Their rows in the side table are removed too.
func TestRelay_SkipsExternallyMarkedOrDeletedRecords(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		db.record(t, box, texts(3, "m")...)
		at := "now()"
		if s.kind == inSQLite {
			at = "1"
		}
		id := func(of string) string {
			return "'" + sqltest.One[string](t, db.Database(), "SELECT "+of+"(id) FROM outbox") + "'"
		}
		db.exec(t, "UPDATE outbox SET processed_at = "+at+" WHERE id = "+id("min"))
		db.exec(t, "DELETE FROM outbox WHERE id = "+id("max"))
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p})
		p.await(t, 1)
		awaitCounts(t, box, outbox.Counts{Waiting: 1})
		assert.Equal(t, []string{"m1"}, bodies(p.copies()))
	})
}

// A row that predates the outbox is sent once it has a row in the side table.
func TestRelay_SendsBackfilledRows(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		db.exec(t, "INSERT INTO outbox (id, name, payload) VALUES ('1', 'orders', 'old')")
		db.record(t, box, text("new"))
		db.exec(t, "INSERT INTO outbox_relay (id, state) SELECT id, 'waiting' FROM outbox AS e WHERE processed_at IS NULL AND NOT EXISTS (SELECT 1 FROM outbox_relay AS r WHERE r.id = e.id)")
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p})
		assert.ElementsMatch(t, []string{"old", "new"}, bodies(p.await(t, 2)))
	})
}

// blockMarks makes marks fail in both tables of a SQLite outbox until allow is called.
func (db *database) blockMarks(t testing.TB) (allow func()) {
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	db.exec(t, "CREATE TRIGGER never BEFORE UPDATE OF processed_at ON outbox BEGIN SELECT RAISE(ABORT, 'not now'); END")
	db.exec(t, "CREATE TRIGGER nowhere BEFORE UPDATE ON outbox_relay WHEN NEW.state = 'done' BEGIN SELECT RAISE(ABORT, 'not now'); END")
	return func() {
		db.exec(t, "DROP TRIGGER never")
		db.exec(t, "DROP TRIGGER nowhere")
	}
}

func TestRelay_RetriesFailedMarkWithoutResending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, box, log := standard(t, newStore(t, inSQLite))
		allow := db.blockMarks(t)
		db.record(t, box, texts(5, "m")...)
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm, Pause: time.Millisecond, Lease: time.Second})
		require.Eventually(t, func() bool { return strings.Contains(log.log(), "marking failed") }, sqltest.Deadline, time.Millisecond)
		time.Sleep(1500 * time.Millisecond) // longer than a lease, so the relay must renew
		awaitCounts(t, box, outbox.Counts{Waiting: 5})
		allow()
		awaitCounts(t, box, outbox.Counts{})
		assert.Len(t, p.copies(), 5)
	})
}

func TestRelay_ResendsRecordLeftUnmarkedAtStop(t *testing.T) {
	t.Parallel()
	s := newStore(t, inSQLite)
	db, box, log := standard(t, s)
	allow := db.blockMarks(t)
	db.record(t, box, text("m"))
	p := &fakePublisher{}
	r := &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm, Pause: time.Millisecond}
	stop := start(t, r)
	require.Eventually(t, func() bool { return strings.Contains(log.log(), "marking failed") }, sqltest.Deadline, time.Millisecond)
	stop()
	awaitCounts(t, box, outbox.Counts{Waiting: 1})
	allow()
	start(t, r)
	awaitCounts(t, box, outbox.Counts{})
	assert.Len(t, p.copies(), 2)
}

// Run waits up to StartTimeout for the database. An outage after the start does not end it.
func TestRelay_WaitsForUnavailableDatabase(t *testing.T) {
	t.Parallel()
	s := newStore(t, inPostgres)
	db, box, _ := standard(t, s)
	db.record(t, box, text("m"))
	proxy := faults.Proxy(t, s.url)
	proxy.Refuse()
	proxied := store{kind: s.kind, url: proxy.URL()}.open(t)
	proxiedBox := outbox.New(proxied, outbox.Standard("outbox"), new(events).options())
	p := &fakePublisher{}
	began := time.Now()
	require.Error(t, (&outbox.Relay{Box: proxiedBox, Done: outbox.OnMark, Publisher: p, StartTimeout: 300 * time.Millisecond}).Run(context.Background()))
	assert.GreaterOrEqual(t, time.Since(began), 300*time.Millisecond)

	start(t, &outbox.Relay{Box: proxiedBox, Publisher: p, StartTimeout: time.Minute, MaxBackoff: 100 * time.Millisecond})
	proxy.Restore()
	p.await(t, 1)
	proxy.Refuse() // first, or a short-lived connection could claim the record and hold it for a lease
	proxy.Sever()
	db.record(t, box, text("while it is away"))
	proxy.Restore()
	assert.Equal(t, "while it is away", string(p.await(t, 2)[1].Body), "the relay survives the outage")
}

func TestMiddleware_RunsHandlerDuringDatabaseOutage(t *testing.T) {
	t.Parallel()
	s := newStore(t, inPostgres)
	proxy := faults.Proxy(t, s.url)
	db := store{kind: s.kind, url: proxy.URL()}.open(t)
	log := new(events)
	box := newBox(t, db, outbox.Standard("outbox"), log)
	d := sentOne(t, db, box)
	proxy.Refuse()
	proxy.Sever()
	ctx, cancel := context.WithTimeout(context.Background(), sqltest.Deadline)
	defer cancel()
	calls := 0
	o := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { calls++; return settle.Ack() })(ctx, d)
	assert.Equal(t, settle.Ack(), o)
	assert.Equal(t, 1, calls)
	assert.Len(t, log.of(outbox.EventMarkFailed), 1)
	proxy.Restore()
	awaitCounts(t, box, outbox.Counts{Waiting: 1})
}

// as creates a PostgreSQL role with only the given privileges on the outbox tables, and returns a
// store that logs in with it.
func (db *database) as(t testing.TB, s store, privileges string) store {
	role := sqltest.One[string](t, db.Database(), "SELECT current_schema()::text")
	db.exec(t, fmt.Sprintf("CREATE ROLE %[1]s LOGIN PASSWORD 'settle'; GRANT USAGE ON SCHEMA %[1]s TO %[1]s; GRANT %s ON outbox, outbox_relay, outbox_receipts TO %[1]s", role, privileges))
	t.Cleanup(func() { db.exec(t, "DROP OWNED BY "+role+"; DROP ROLE "+role) })
	return store{kind: s.kind, url: strings.Replace(s.url, "://settle:settle@", "://"+role+":settle@", 1)}
}

// If the tables exist, CreateTable needs no DDL privilege and does not wait for an open transaction
// that has recorded a message.
func TestCreateTable_SkipsExistingTables(t *testing.T) {
	t.Parallel()
	s := newStore(t, inPostgres)
	db, box, _ := standard(t, s)
	theirs := db.as(t, s, "SELECT, INSERT, UPDATE, DELETE").open(t)
	open, err := db.begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = open.rollback() }()
	require.NoError(t, box.Record(t.Context(), open, text("m")))
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	require.NoError(t, outbox.New(theirs, outbox.Standard("outbox"), new(events).options()).CreateTable(ctx))
	require.NoError(t, box.CreateTable(ctx))
	require.NoError(t, open.commit())
}

func TestRelay_FailsToStartWithoutPrivilege(t *testing.T) {
	t.Parallel()
	for privilege, r := range map[string]outbox.Relay{
		"SELECT": {Done: outbox.OnMark}, "UPDATE": {Done: outbox.OnConfirm}, "DELETE": {Done: outbox.OnMark, Keep: time.Hour},
	} {
		t.Run(privilege, func(t *testing.T) {
			s := newStore(t, inPostgres)
			db, box, _ := standard(t, s)
			theirs := db.as(t, s, "SELECT, UPDATE, DELETE").open(t)
			db.exec(t, "REVOKE "+privilege+" ON outbox FROM "+sqltest.One[string](t, db.Database(), "SELECT current_schema()::text"))
			db.record(t, box, text("m"))
			p := &fakePublisher{}
			r.Box = outbox.New(theirs, outbox.Standard("outbox"), new(events).options())
			r.Publisher = p
			ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
			defer cancel()
			var config *settle.ConfigError
			require.ErrorAs(t, r.Run(ctx), &config)
			assert.ErrorContains(t, config, privilege)
			assert.ErrorContains(t, config, "permission denied for table outbox")
			assert.Empty(t, p.copies())
		})
	}
}

func TestMark_FallsBackToSideTableWhenUpdatesAreDenied(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ refuse, allow string }{
		"a right":            {"REVOKE UPDATE ON outbox FROM %s", "SELECT '%s'"},
		"a replica identity": {"ALTER TABLE outbox REPLICA IDENTITY NOTHING; CREATE PUBLICATION %s FOR TABLE outbox", "DROP PUBLICATION %s"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t, inPostgres)
			db, box, _ := standard(t, s)
			theirs := db.as(t, s, "ALL").open(t)
			log := new(events)
			consumer := outbox.New(theirs, outbox.Standard("outbox"), log.options())
			d := sentOne(t, db, box)
			p := &fakePublisher{}
			start(t, &outbox.Relay{Box: consumer, Publisher: p, Done: outbox.OnConfirm})
			db.record(t, box, text("before"))
			p.await(t, 1)
			awaitCounts(t, box, outbox.Counts{Waiting: 1})
			role := sqltest.One[string](t, db.Database(), "SELECT current_schema()::text")
			db.exec(t, fmt.Sprintf(c.refuse, role))
			defer db.exec(t, fmt.Sprintf(c.allow, role))

			calls := 0
			handler := consumer.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { calls++; return settle.Ack() })
			handler(t.Context(), d)
			handler(t.Context(), d)
			assert.Equal(t, 1, calls)
			assert.Contains(t, log.log(), "level=ERROR")
			db.record(t, box, texts(3, "m")...)
			p.await(t, 4)
			awaitCounts(t, box, outbox.Counts{})
			assert.Equal(t, 4, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox_relay WHERE state = 'done'"))
		})
	}
}

// A hidden record looks deleted. The relay dead-letters it, so it can be sent once it is visible.
func TestRelay_DeadLettersRecordHiddenByRowSecurity(t *testing.T) {
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	s := newStore(t, inPostgres)
	db, box, _ := standard(t, s)
	other := db.as(t, s, "ALL")
	db.exec(t, "ALTER TABLE outbox ENABLE ROW LEVEL SECURITY; CREATE POLICY open ON outbox USING (name <> 'secret')")
	db.record(t, box, text("seen"), settle.Message{To: "secret", Body: []byte("hidden")})

	theirs := other.open(t)
	log := new(events)
	p := &fakePublisher{}
	start(t, &outbox.Relay{Box: outbox.New(theirs, outbox.Standard("outbox"), log.options()), Publisher: p, Done: outbox.OnConfirm})
	awaitCounts(t, box, outbox.Counts{SetAside: 1})
	assert.Equal(t, []string{"seen"}, bodies(p.copies()))
	assert.Contains(t, log.log(), "guarantee weakened")
	aside, _, err := deadletter.List(t.Context(), box.DeadLetters(), deadletter.Query{})
	require.NoError(t, err)
	assert.Contains(t, aside[0].Cause, "row level security")

	db.exec(t, "ALTER TABLE outbox DISABLE ROW LEVEL SECURITY")
	_, err = box.Redrive(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []string{"seen", "hidden"}, bodies(p.await(t, 2)))
}
