package inbox_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
)

// Among other things, Run rejects a table that would confuse two ids or store one id twice.
func TestRun_ValidatesTableAndOptions(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		at := map[string]string{sqltest.SQLite: "INTEGER", sqltest.Postgres: "timestamptz"}[db.kind]
		folds := "varchar(100) COLLATE NOCASE"
		if at == "" {
			at = "datetime(6)"
			folds = "varchar(100) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci"
		}
		exact := "varchar(100)"
		if at == "datetime(6)" {
			exact += " CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
		}
		const consumer = "CREATE TABLE inbox (consumer varchar(50) NOT NULL, "
		for name, c := range map[string]struct {
			make, wantErr string
			o             inbox.Options
			workers       int
			endless       bool // its handlers have no Timeout
			only          func(kind string) bool
		}{
			"no table":          {wantErr: "there is no such table"},
			"no time":           {make: consumer + "id varchar(100) NOT NULL, PRIMARY KEY (consumer, id))", wantErr: `no column "handled_at"`},
			"no key":            {make: consumer + "id " + exact + " NOT NULL, handled_at " + at + ")", wantErr: "recreate the table"},
			"an id alone":       {make: consumer + "id " + exact + " NOT NULL UNIQUE, handled_at " + at + ", PRIMARY KEY (consumer, id))", wantErr: "recreate the table"},
			"folded":            {make: consumer + "id " + folds + " NOT NULL, handled_at " + at + ", PRIMARY KEY (consumer, id))", wantErr: "case-insensitive", only: func(kind string) bool { return kind != sqltest.Postgres }},
			"a good one":        {make: consumer + "id " + exact + " NOT NULL, handled_at " + at + ", PRIMARY KEY (consumer, id))"},
			"for billing alone": {make: consumer + "id " + exact + " NOT NULL, handled_at " + at + ", PRIMARY KEY (consumer, id), CHECK (consumer = 'billing'))"},
			"no consumer":       {o: inbox.Options{Table: "inbox"}, wantErr: "Consumer: it is empty"},
			"two ways":          {o: inbox.Options{Consumer: "c", Header: "h", ID: func(*settle.Delivery) string { return "" }}, wantErr: "Header is also set"},
			"too many":          {make: consumer + "id " + exact + " NOT NULL, handled_at " + at + ", PRIMARY KEY (consumer, id))", workers: 15, wantErr: "each of 15 handlers holds a connection", only: func(kind string) bool { return kind != sqltest.SQLite }},
			"no timeout":        {endless: true, wantErr: "would block every other writer", only: func(kind string) bool { return kind == sqltest.SQLite }},
			"negative age":      {o: inbox.Options{Consumer: "c", Keep: -1}, wantErr: "is negative"},
		} {
			if c.only != nil && !c.only(db.kind) {
				continue
			}
			if c.make != "" {
				db.exec(t, c.make)
			}
			if c.o.Consumer == "" && c.o.Table == "" {
				c.o = billing()
			}
			timeout := time.Minute
			if c.endless {
				timeout = 0
			}
			rt := &settle.Runtime{Logger: sqltest.Quiet}
			ctx, cancel := context.WithTimeout(context.Background(), sqltest.Deadline)
			db.inbox(c.o).handle(rt, new(settlemem.Broker).Queue("orders"), func(context.Context, engine.Execer, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Workers: c.workers, Timeout: timeout})
			if c.wantErr == "" {
				ran := make(chan error, 1)
				go func() { ran <- rt.Run(ctx) }()
				assert.Eventually(t, func() bool { return len(ran) > 0 || rt.Ready() == nil }, sqltest.Deadline, time.Millisecond, name)
				cancel()
				assert.NoError(t, <-ran, name)
			} else {
				err := rt.Run(ctx)
				var config *settle.ConfigError
				assert.ErrorAs(t, err, &config, name)
				assert.ErrorContains(t, err, c.wantErr, name)
			}
			cancel()
			if c.make != "" {
				db.exec(t, "DROP TABLE inbox")
			}
		}
	})
}

// There is no warning if the handler's Timeout is shorter than the server's.
func TestOpen_WarnsOfServerTransactionTimeout(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		setting := map[string]string{sqltest.Postgres: "idle_in_transaction_session_timeout=5s", sqltest.MySQL: "wait_timeout=5", sqltest.MariaDB: "idle_transaction_timeout=5"}[db.kind]
		if setting == "" {
			return
		}
		db.newInbox(t, billing())
		sep := "?"
		if strings.Contains(db.url, sep) {
			sep = "&"
		}
		short, err := open(db.variant, db.url+sep+setting)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, short.close()) })
		b := short.inbox(billing())
		for timeout, warnings := range map[time.Duration]int{0: 1, 8 * time.Second: 1, time.Second: 0} {
			sub := b.handle(new(settle.Runtime), new(settlemem.Broker).Queue("orders"), db.writer(ack), settle.Options{Timeout: timeout})
			all := sqltest.OpenWarnings(t, sub.Source(), settle.Options{})
			require.Len(t, all, warnings, "%v", timeout)
			if warnings > 0 {
				name, _, _ := strings.Cut(setting, "=")
				assert.Contains(t, all[0], name+" is 5s")
			}
		}
	})
}

// The workers of all subscriptions together must leave connections free for queries outside their
// transactions.
func TestRegistrationsShareThePool(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		if db.kind == sqltest.SQLite {
			return // SQLite runs one handler at a time
		}
		b := db.newInbox(t, billing())
		broker := new(settlemem.Broker)
		orders := broker.Queue("orders")
		first := serve(t, b, orders, db.writer(ack), settle.Options{Workers: 8})
		publish(t, orders, "a")
		awaitEmpty(t, orders)
		rt := &settle.Runtime{Logger: sqltest.Quiet}
		b.handle(rt, broker.Queue("payments"), func(context.Context, engine.Execer, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Workers: 8})
		assert.ErrorContains(t, rt.Run(t.Context()), "in addition to 8 for other")
		require.NoError(t, first())
		again := serve(t, b, broker.Queue("payments"), db.writer(ack), settle.Options{Workers: 8})
		require.NoError(t, again(), "the connections are free again")
	})
}

// The SQL of Schema and CreateTable are both idempotent.
func TestSchema(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.inbox(billing())
		for range 2 {
			db.exec(t, b.Schema())
		}
		for range 2 {
			require.NoError(t, b.CreateTable(context.Background()))
		}
		assert.Zero(t, db.count(t, "inbox"), "the table check leaves no rows")
	})
}

// age makes marks two hours older.
func (db *database) age(t testing.TB) {
	by := map[string]string{sqltest.SQLite: "7200000000", sqltest.Postgres: "interval '2 hours'"}[db.kind]
	if by == "" {
		by = "INTERVAL 2 HOUR"
	}
	db.exec(t, "UPDATE inbox SET handled_at = handled_at - "+by)
}

// mark marks messages in a transaction.
func (db *database) mark(t testing.TB, b box, ids ...string) (firsts int) {
	t.Helper()
	require.NoError(t, db.Transact(context.Background(), db.DB, func(tx engine.Execer) error {
		for _, id := range ids {
			first, err := b.MarkIn(context.Background(), tx, &settle.Delivery{ID: id})
			if err != nil {
				return err
			}
			if first {
				firsts++
			}
		}
		return nil
	}))
	return firsts
}

// Purge deletes all old marks of its own consumer, and no other marks.
func TestPurge(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		other := billing()
		other.Consumer = "shipping"
		b := db.newInbox(t, billing())
		otherBox := db.newInbox(t, other)
		assert.Equal(t, 1200, db.mark(t, b, ids(0, 1200)...))
		db.mark(t, otherBox, "m1")
		db.age(t)
		assert.Equal(t, 100, db.mark(t, b, ids(1150, 1300)...))
		n, err := b.Purge(context.Background(), 3*time.Hour)
		require.NoError(t, err)
		assert.Zero(t, n)
		n, err = b.Purge(context.Background(), time.Hour)
		require.NoError(t, err)
		assert.EqualValues(t, 1200, n)
		assert.Equal(t, 101, db.count(t, "inbox"))
		_, err = b.Purge(context.Background(), -1)
		assert.ErrorContains(t, err, "negative")
	})
}

// With Keep set, old marks are deleted while messages are handled.
func TestKeep(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		o := billing()
		o.Keep = time.Hour
		b := db.newInbox(t, o)
		var broker settlemem.Broker
		q := broker.Queue("orders")
		serve(t, b, q, db.writer(ack), settle.Options{Workers: 4})
		publish(t, q, "first") // the purge at startup is over once this is handled
		awaitEmpty(t, q)
		db.mark(t, b, ids(0, 400)...)
		db.age(t)
		publish(t, q, ids(1000, 1260)...)
		awaitEmpty(t, q)
		assert.Equal(t, 260, db.count(t, "inbox"))
	})
}

func TestKeep_PurgesInShortLivedProcess(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		o := billing()
		o.Keep = time.Hour
		db.mark(t, db.newInbox(t, o), ids(0, 30)...)
		db.age(t)
		var broker settlemem.Broker
		q := broker.Queue("orders")
		stop := serve(t, db.inbox(o), q, db.writer(ack), settle.Options{})
		publish(t, q, "new")
		awaitEmpty(t, q)
		require.NoError(t, stop())
		assert.Equal(t, 1, db.count(t, "inbox"))
	})
}

func TestKeep_PurgesWhileIdle(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		o := billing()
		o.Keep = 200 * time.Millisecond
		var broker settlemem.Broker
		q := broker.Queue("orders")
		serve(t, db.newInbox(t, o), q, db.writer(ack), settle.Options{})
		publish(t, q, "only")
		awaitEmpty(t, q)
		assert.Equal(t, 1, db.count(t, "effects"))
		sqltest.Eventually(t, db.Database, 0, "SELECT count(*) FROM inbox")
	})
}

// A mark commits or rolls back with the caller's transaction. A concurrent MarkIn of the same id
// waits for that transaction.
func TestMarkIn(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		db.newInbox(t, billing())
		b := db.inbox(billing()) // as in another process: it sees the table for the first time in the transaction
		undone := db.Transact(context.Background(), db.DB, func(tx engine.Execer) error {
			first, err := b.MarkIn(context.Background(), tx, &settle.Delivery{ID: "m"})
			assert.True(t, first)
			return errors.Join(err, errOops)
		})
		require.ErrorIs(t, undone, errOops)
		assert.Equal(t, 1, db.mark(t, b, "m"))
		assert.Equal(t, 0, db.mark(t, b, "m"))
		_, err := b.MarkIn(context.Background(), db.DB, &settle.Delivery{})
		assert.ErrorContains(t, err, "the message has no id")

		if db.kind == sqltest.SQLite {
			return
		}
		done := make(chan int, 1)
		require.NoError(t, db.Transact(context.Background(), db.DB, func(tx engine.Execer) error {
			_, err := b.MarkIn(context.Background(), tx, &settle.Delivery{ID: "n"})
			go func() { done <- db.mark(t, b, "n") }()
			select {
			case <-done:
				t.Error("the second did not wait")
			case <-time.After(200 * time.Millisecond):
			}
			return err
		}))
		assert.Zero(t, <-done)
	})
}

func TestMarkIn_StaysBoundToItsTable(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		db.newInbox(t, billing())
		enter := sqltest.Shadow(t, db.Database, "inbox")
		other, err := open(db.variant, db.url) // the transaction leaves its settings on a connection
		require.NoError(t, err)
		defer func() { require.NoError(t, other.close()) }()
		require.NoError(t, other.inbox(billing()).CreateTable(t.Context()))
		require.NoError(t, other.Transact(t.Context(), other.DB, func(tx engine.Execer) error {
			enter(tx)
			_, err := other.inbox(billing()).MarkIn(t.Context(), tx, &settle.Delivery{ID: "m"})
			return err
		}))
		assert.Equal(t, 1, db.count(t, "inbox"))
	})
}
