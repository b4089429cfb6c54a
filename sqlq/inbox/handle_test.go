package inbox_test

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var errOops = errors.New("oops")

// An ack keeps the mark and what the handler wrote, and all else nothing.
func TestWhatEachOutcomeKeeps(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		var snoozed atomic.Bool
		for name, c := range map[string]struct {
			outcome        func(*settle.Delivery) settle.Outcome
			effects, marks int
			calls          int // for the message and its copy
			dead           int
		}{
			"ack":         {outcome: ack, effects: 1, marks: 1, calls: 1},
			"stand-in":    {outcome: func(*settle.Delivery) settle.Outcome { return settle.Event("archived", nil).Or(settle.Ack()) }, effects: 1, marks: 1, calls: 1},
			"drop":        {outcome: func(*settle.Delivery) settle.Outcome { return settle.Drop(errOops) }, calls: 2},
			"dead-letter": {outcome: func(*settle.Delivery) settle.Outcome { return settle.DeadLetter(errOops) }, calls: 2, dead: 2},
			"retry":       {outcome: func(*settle.Delivery) settle.Outcome { return settle.Retry(errOops) }, calls: 4, dead: 2},
			"none":        {outcome: func(*settle.Delivery) settle.Outcome { return settle.Outcome{} }, calls: 4, dead: 2},
			"panic":       {outcome: func(*settle.Delivery) settle.Outcome { panic("oops") }, calls: 4, dead: 2},
			"snooze, then ack": {outcome: func(*settle.Delivery) settle.Outcome {
				if !snoozed.Swap(true) {
					return settle.Snooze(0)
				}
				return settle.Ack()
			}, effects: 1, marks: 1, calls: 2},
			"retry, then ack": {outcome: func(d *settle.Delivery) settle.Outcome {
				if d.Attempt == 1 {
					return settle.RetryAfter(time.Millisecond, errOops)
				}
				return settle.Ack()
			}, effects: 1, marks: 1, calls: 2},
		} {
			b := db.make(t, billing())
			var broker settlemem.Broker
			q := broker.Queue("orders")
			var calls atomic.Int64
			stop := serve(t, b, q, db.writer(func(d *settle.Delivery) settle.Outcome { calls.Add(1); return c.outcome(d) }),
				settle.Options{MaxAttempts: 2, DeadLetter: "dead"})
			publish(t, q, name)
			empty(t, q)
			publish(t, q, name)
			empty(t, q)
			require.NoError(t, stop())
			assert.Equal(t, c.effects, db.count(t, "effects"), name)
			assert.Equal(t, c.marks, db.count(t, "inbox"), name)
			assert.EqualValues(t, c.calls, calls.Load(), name)
			assert.Equal(t, c.dead, broker.Queue("dead").Len(), name)
			db.exec(t, "DELETE FROM effects")
			db.exec(t, "DELETE FROM inbox")
		}
	})
}

// Who is told of skipped messages has no say in them.
func TestSkippedThatPanicsChangesNothing(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		o := billing()
		o.Skipped = func(*settle.Delivery) { panic("no metrics") }
		var broker settlemem.Broker
		q := broker.Queue("orders")
		serve(t, db.make(t, o), q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
		publish(t, q, "m", "m", "m")
		empty(t, q)
		assert.Equal(t, 1, db.count(t, "effects"))
		assert.Zero(t, broker.Queue("dead").Len())
	})
}

// It is the same with pools of the user's own.
func TestAWrappedDatabase(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		wrapped, err := wrap(db.way, db.url)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, wrapped.close()) })
		b := wrapped.make(t, billing())
		q := new(settlemem.Broker).Queue("orders")
		serve(t, b, q, wrapped.writer(func(d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				return settle.Retry(errOops)
			}
			return settle.Ack()
		}), settle.Options{Workers: 2})
		publish(t, q, slices.Concat(ids(0, 20), ids(0, 20))...)
		empty(t, q)
		assert.Equal(t, 20, db.count(t, "effects"))
	})
}

// Of two deliveries of a message at once the second waits: it is acknowledged without its handler if the first commits, and has it if not.
func TestOfTwoAtOnceOneIsHandled(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		for _, commits := range []bool{true, false} {
			b := db.make(t, billing())
			var broker settlemem.Broker
			one, two := broker.Queue("one"), broker.Queue("two") // two consumers that have the same message
			inWork := make(chan struct{})
			goOn := make(chan struct{})
			var second atomic.Int64
			o := settle.Options{MaxAttempts: 1, DeadLetter: "dead"}
			serve(t, b, one, db.writer(func(*settle.Delivery) settle.Outcome {
				close(inWork)
				<-goOn
				if commits {
					return settle.Ack()
				}
				return settle.DeadLetter(errOops)
			}), o)
			serve(t, b, two, db.writer(func(*settle.Delivery) settle.Outcome { second.Add(1); return settle.Ack() }), o)
			publish(t, one, "m")
			<-inWork
			publish(t, two, "m")
			time.Sleep(300 * time.Millisecond) // time in which it would go wrong
			assert.Equal(t, 1, two.Len(), "it waits")
			assert.Zero(t, second.Load())
			close(goOn)
			empty(t, one)
			empty(t, two)
			assert.Equal(t, 1, db.count(t, "effects"))
			assert.Equal(t, !commits, second.Load() == 1)
			assert.Equal(t, !commits, broker.Queue("dead").Len() == 1, "waiting has spent no attempt")
			db.exec(t, "DELETE FROM effects")
			db.exec(t, "DELETE FROM inbox")
		}
	})
}

// Each consumer handles a message once; they do not keep it from each other.
func TestConsumersShareATable(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		var broker settlemem.Broker
		for _, consumer := range []string{"billing", "Billing", "shipping"} {
			o := billing()
			o.Consumer = consumer
			b := db.make(t, o)
			q := broker.Queue(consumer)
			serve(t, b, q, db.writer(ack), settle.Options{})
			publish(t, q, "m", "M", "m")
			empty(t, q)
		}
		assert.Equal(t, 6, db.count(t, "effects"))
	})
}

// What has no id that can be kept is a failure that is counted, and a dead letter that says so.
func TestAMessageWithoutAnID(t *testing.T) {
	t.Parallel()
	var long strings.Builder
	for range 200 {
		long.WriteString(engine.NewID())
	}
	everyKind(t, func(t *testing.T, db *database) {
		for _, c := range []struct{ id, says string }{
			{"", "the message has no id"},
			{long.String(), "cannot store the message id: column \"id\""},
			{"a\x00b", "NUL byte"},
		} {
			if db.kind == sqltest.SQLite && len(c.id) > 1000 {
				continue // it keeps any
			}
			b := db.make(t, billing())
			var broker settlemem.Broker
			q := broker.Queue("orders")
			calls := 0
			stop := serve(t, b, q, func(context.Context, engine.Execer, *settle.Delivery) settle.Outcome { calls++; return settle.Ack() },
				settle.Options{MaxAttempts: 3, DeadLetter: "dead"})
			publish(t, q, c.id)
			empty(t, q)
			require.NoError(t, stop())
			assert.Zero(t, calls)
			dead := broker.Queue("dead").Messages()
			require.Len(t, dead, 1)
			assert.Contains(t, dead[0].Headers.Get(settle.HeaderDeadCause), c.says)
			assert.Equal(t, "3", dead[0].Headers.Get(settle.HeaderDeadAttempt))
		}
	})
}

// MySQL takes a text for the same with a space behind it. A message is not lost by that.
func TestAnIDThatIsTakenForAnother(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.make(t, billing())
		var broker settlemem.Broker
		q := broker.Queue("orders")
		stop := serve(t, b, q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
		publish(t, q, "a", "a ", "a")
		empty(t, q)
		require.NoError(t, stop())
		dead := broker.Queue("dead").Messages()
		assert.Equal(t, 2, db.count(t, "effects")+len(dead))
		if db.kind == sqltest.SQLite || db.kind == sqltest.Postgres {
			assert.Empty(t, dead)
		} else if assert.Len(t, dead, 1) {
			assert.Contains(t, dead[0].Headers.Get(settle.HeaderDeadCause), `"a " of consumer "billing" compares equal to "a"`)
		}
	})
}

// A message is acknowledged once its effect is on the disk, whatever the settings of the session.
func TestACommitWaitsForTheDisk(t *testing.T) {
	t.Parallel()
	for kind, look := range map[string]struct{ setting, want string }{
		sqltest.SQLite: {"PRAGMA synchronous", "2"}, sqltest.Postgres: {"SHOW synchronous_commit", "on"},
	} {
		t.Run(kind, func(t *testing.T) {
			url := sqltest.Home(t, kind)
			if kind == sqltest.Postgres {
				url += "&synchronous_commit=off"
			}
			db, err := open(kind, url)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, db.close()) })
			b := db.make(t, billing())
			var broker settlemem.Broker
			q := broker.Queue("orders")
			var is string
			stop := serve(t, b, q, func(ctx context.Context, tx engine.Execer, _ *settle.Delivery) settle.Outcome {
				rows, err := tx.Query(ctx, look.setting)
				if err == nil && rows.Next() {
					err = rows.Scan(&is)
				}
				assert.NoError(t, errors.Join(err, rows.Close()))
				return settle.Ack()
			}, settle.Options{})
			publish(t, q, "m")
			empty(t, q)
			require.NoError(t, stop())
			assert.Equal(t, look.want, is)
		})
	}
}

// An id comes from the message, a header or a function.
func TestWhereIDsComeFrom(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		header := billing()
		function := billing()
		header.Header = "event"
		header.Consumer = "by header"
		function.ID = func(d *settle.Delivery) string { return string(d.Body[:1]) }
		function.Consumer = "by function"
		for _, b := range []box{db.make(t, header), db.make(t, function)} {
			var broker settlemem.Broker
			q := broker.Queue("orders")
			stop := serve(t, b, q, db.writer(ack), settle.Options{MaxAttempts: 1, DeadLetter: "dead"})
			for _, m := range []settle.Message{
				{ID: "1", Headers: settle.Headers{"event": "a"}, Body: []byte("a1")},
				{ID: "2", Headers: settle.Headers{"event": "a"}, Body: []byte("a2")},
				{ID: "2", Headers: settle.Headers{"event": "b"}, Body: []byte("b")},
			} {
				require.NoError(t, q.Publish(context.Background(), m))
			}
			empty(t, q)
			require.NoError(t, stop())
			assert.Equal(t, 2, db.count(t, "effects"), b.Name())
			db.exec(t, "DELETE FROM effects")
		}
	})
}

// If the database ends a transaction for a deadlock the handler is called again, and no attempt is spent.
func TestADeadlockSpendsNoAttempt(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		if db.kind == sqltest.SQLite {
			t.Skip("it has one writer, and no deadlocks")
		}
		b := db.make(t, billing())
		db.exec(t, "CREATE TABLE accounts (id int PRIMARY KEY, n int NOT NULL)")
		db.exec(t, "INSERT INTO accounts VALUES (1, 0), (2, 0)")
		var broker settlemem.Broker
		q := broker.Queue("orders")
		var calls atomic.Int64
		both := make(chan struct{})
		serve(t, b, q, func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
			order := []string{"1", "2"}
			if d.ID == "b" {
				order = []string{"2", "1"}
			}
			for i, account := range order {
				if _, err := tx.Exec(ctx, "UPDATE accounts SET n = n + 1 WHERE id = "+account); err != nil {
					return settle.Retry(err)
				}
				if n := calls.Add(1); i == 0 && n == 2 {
					close(both) // each has its first account locked
				}
				<-both
			}
			return settle.Ack()
		}, settle.Options{Workers: 2, MaxAttempts: 1, DeadLetter: "dead"})
		publish(t, q, "a", "b")
		empty(t, q)
		assert.Zero(t, broker.Queue("dead").Len())
		assert.Equal(t, 4, sqltest.One[int](t, db.Database, "SELECT sum(n) FROM accounts"))
		assert.Equal(t, 2, db.count(t, "inbox"))
		assert.EqualValues(t, 5, calls.Load(), "one of them began again")
	})
}

// What a handler passed over has undone its transaction: the message is not taken for done.
func TestAnAckOfAFailedTransaction(t *testing.T) {
	t.Parallel()
	db, err := open(sqltest.Postgres, sqltest.Home(t, sqltest.Postgres))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.close()) })
	b := db.make(t, billing())
	var broker settlemem.Broker
	q := broker.Queue("orders")
	serve(t, b, q, func(ctx context.Context, tx engine.Execer, _ *settle.Delivery) settle.Outcome {
		_, _ = tx.Exec(ctx, "INSERT INTO nowhere VALUES (1)")
		return settle.Ack()
	}, settle.Options{MaxAttempts: 2, DeadLetter: "dead"})
	publish(t, q, "m")
	empty(t, q)
	assert.Zero(t, db.count(t, "inbox"))
	require.Equal(t, 1, broker.Queue("dead").Len())
	assert.Contains(t, broker.Queue("dead").Messages()[0].Headers.Get(settle.HeaderDeadCause), "handler transaction aborted")
}

// A handler's Timeout ends its context, and what it wrote is undone.
func TestTimeout(t *testing.T) {
	everyKind(t, func(t *testing.T, db *database) {
		b := db.make(t, billing())
		var broker settlemem.Broker
		q := broker.Queue("orders")
		var cause atomic.Value
		serve(t, b, q, func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
			if err := db.write(ctx, tx, d); err != nil || d.Attempt > 1 {
				return settle.Ack()
			}
			<-ctx.Done()
			cause.Store(context.Cause(ctx))
			return settle.Retry(ctx.Err())
		}, settle.Options{Timeout: 100 * time.Millisecond})
		publish(t, q, "m")
		empty(t, q)
		assert.Equal(t, settle.ErrTimeout, cause.Load())
		assert.Equal(t, 1, db.count(t, "effects"))
	})
}

// A mark would have a second delivery acknowledged without the event, so an event of a queue table is a failure that says what to use.
func TestAnEventOfAQueueTable(t *testing.T) {
	t.Parallel()
	db, err := sqlite.Open(sqltest.Home(t, sqltest.SQLite), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	table := sqlq.Standard("jobs", "orders")
	table.Events = map[string][]string{"archived": {"DELETE FROM jobs WHERE id = :id"}}
	orders := db.Queue(table)
	b := inbox.New(db, billing())
	require.NoError(t, orders.CreateTable(t.Context()))
	require.NoError(t, b.CreateTable(t.Context()))
	require.NoError(t, orders.Publish(t.Context(), settle.Message{ID: "m"}))
	sqltest.Serve(t, func(rt *settle.Runtime) {
		b.Handle(rt, orders, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome {
			return settle.Event("archived", nil).Or(settle.Ack())
		}, settle.Options{MaxAttempts: 1, DeadLetter: "dead", Timeout: sqltest.Deadline})
	})
	require.Eventually(t, func() bool {
		return sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs WHERE queue = 'dead' AND cause LIKE '%use HandleTx%'") == 1
	}, sqltest.Deadline, time.Millisecond)
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM inbox"))
}

// What a handler publishes in its transaction is looked for when that is committed, without a call.
func TestWhatIsPublishedIsSeenAtOnce(t *testing.T) {
	url := sqltest.Home(t, sqltest.SQLite)
	db, err := sqlite.Open(url, sqlite.Options{Poll: time.Hour})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	next := db.Queue(sqlq.Standard("jobs", "next"))
	require.NoError(t, next.CreateTable(context.Background()))
	b := inbox.New(db, billing())
	require.NoError(t, b.CreateTable(context.Background()))
	q := new(settlemem.Broker).Queue("orders")
	came := make(chan string, 1)
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(next, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			came <- string(d.Body)
			return settle.Ack()
		}, settle.Options{})
		b.Handle(rt, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
			if err := next.PublishTx(ctx, tx, settle.Message{Body: d.Body}); err != nil {
				return settle.Retry(err)
			}
			return settle.Ack()
		}, settle.Options{Timeout: sqltest.Deadline})
	})
	time.Sleep(100 * time.Millisecond) // until the consumer of the table has found nothing, and waits
	publish(t, q, "m")
	select {
	case body := <-came:
		assert.Equal(t, "m", body)
	case <-time.After(sqltest.Deadline):
		t.Fatal("nobody looked")
	}
}
