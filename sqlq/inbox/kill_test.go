package inbox_test

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file has the whole on real servers: RabbitMQ, a database, and processes that are killed with kill -9.

// roles are what another process can be. Its arguments are those of [line.spawn].
var roles = map[string]func(args []string) error{
	"consumer": consumer,
	"chain": func(args []string) error {
		return inLine(args, func(l *line) error { return l.chain().Run(context.Background()) })
	},
}

// The gaps that a consumer can be killed in.
const (
	nowhere   = ""
	received  = "received"  // nothing is begun
	marked    = "marked"    // nothing is written yet
	written   = "written"   // and not committed
	committed = "committed" // and not acknowledged
	skipped   = "skipped"   // found done, and not acknowledged
)

// line is a queue of RabbitMQ and a database.
type line struct {
	db            *database
	broker        *rabbit.Broker
	server, queue string
}

var lines atomic.Int64

// newLine makes the tables, and two queues: the second is for what handlers of the first publish.
func newLine(t *testing.T, db *database) *line {
	t.Helper()
	l := &line{db: db, server: services.URL(t, services.Rabbit), queue: fmt.Sprintf("settle-inbox-%d-%d", os.Getpid(), lines.Add(1))}
	var err error
	l.broker, err = openBroker(l.server)
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		require.NoError(t, l.broker.Close(ctx))
	})
	var queues []rabbit.Queue
	for _, name := range []string{l.queue, l.next()} {
		queues = append(queues, rabbit.Queue{Name: name, Kind: rabbit.Classic, Expires: 10 * time.Minute})
	}
	require.NoError(t, l.broker.Declare(context.Background(), rabbit.Topology{Queues: queues}))
	db.make(t, billing())
	return l
}

func openBroker(server string) (*rabbit.Broker, error) {
	return rabbit.New(rabbit.Config{URLs: []string{server}, Logger: slog.New(slog.DiscardHandler)})
}

func (l *line) next() string { return l.queue + "-next" }

func (l *line) spawn(t *testing.T, role string, more ...string) *sqltest.Process {
	t.Helper()
	return sqltest.Spawn(t, role, append([]string{l.db.way, l.db.url, l.server, l.queue}, more...)...)
}

// inLine does something with a line in another process.
func inLine(args []string, do func(*line) error) error {
	db, err := open(args[0], args[1])
	if err != nil {
		return err
	}
	b, err := openBroker(args[2])
	if err != nil {
		return err
	}
	return do(&line{db: db, broker: b, server: args[2], queue: args[3]})
}

// twice publishes n messages, and all of them a second time.
func (l *line) twice(t *testing.T, n int) {
	t.Helper()
	p := &rabbit.Publisher{Broker: l.broker, RoutingKey: l.queue}
	for range 2 {
		var msgs []settle.Message
		for i, id := range ids(0, n) {
			if msgs = append(msgs, settle.Message{ID: id}); len(msgs) == 1000 || i == n-1 {
				require.NoError(t, p.Publish(context.Background(), msgs...))
				msgs = nil
			}
		}
	}
}

// consumer is a role: it handles messages, and stops for ever in a gap at the n-th that gets there.
func consumer(args []string) error {
	return inLine(args, func(l *line) error {
		n, err := strconv.Atoi(args[5])
		if err != nil {
			return err
		}
		var passed atomic.Int64
		rt := &settle.Runtime{Logger: sqltest.Quiet}
		l.handle(rt, func(gap string) {
			if gap == args[4] && passed.Add(1) == int64(n) {
				fmt.Println("here")
				select {}
			}
		})
		return rt.Run(context.Background())
	})
}

// watched is a queue that tells of each message before it is settled.
type watched struct {
	*rabbit.ClassicQueue
	at func(gap string)
}

func (w *watched) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	c, err := w.ClassicQueue.Open(ctx, r)
	if err != nil {
		return nil, err
	}
	return watchedConsumer{c, w.at}, nil
}

type watchedConsumer struct {
	settle.Consumer
	at func(gap string)
}

func (w watchedConsumer) Settle(ctx context.Context, batch []settle.Settlement) {
	for range batch {
		w.at(committed)
	}
	w.Consumer.Settle(ctx, batch)
}

// handle registers a handler that has the effect of a message, and calls at in each gap.
func (l *line) handle(rt *settle.Runtime, at func(gap string)) *settle.Subscription {
	o := billing()
	o.ID = func(d *settle.Delivery) string { at(received); return d.ID }
	o.Skipped = func(*settle.Delivery) { at(skipped) }
	return l.db.inbox(o).handle(rt, &watched{&rabbit.ClassicQueue{Broker: l.broker, Queue: l.queue}, at}, func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
		at(marked)
		if err := l.db.write(ctx, tx, d); err != nil {
			return settle.Retry(err)
		}
		at(written)
		return settle.Ack()
	}, settle.Options{Workers: 4, Timeout: time.Minute})
}

// finish handles what is left, until nothing is, and holds that each of n messages had its effect once.
func (l *line) finish(t *testing.T, n int) {
	t.Helper()
	for since, before := time.Now(), -1; ; { // what is in work when a runtime ends may be given back
		var sub *settle.Subscription
		stop := sqltest.Serve(t, func(rt *settle.Runtime) { sub = l.handle(rt, func(string) {}) })
		left := func() int {
			depth, err := sub.Depth(context.Background())
			if err != nil || depth.Ready == nil {
				return -1
			}
			return *depth.Ready
		}
		for now := -1; now != 0 || sub.Status().InWork > 0; time.Sleep(sqltest.Recount(now)) {
			if now = left(); now != before {
				since = time.Now()
				before = now
			}
			require.Less(t, time.Since(since), sqltest.Deadline, "nothing goes on: %d messages are left", now)
		}
		require.NoError(t, stop())
		if left() == 0 {
			break
		}
	}
	assert.Equal(t, n, l.db.count(t, "effects"), "no message has its effect twice")
	assert.Equal(t, n, sqltest.One[int](t, l.db.Database, "SELECT count(DISTINCT id) FROM effects"), "and none is lost")
	assert.Equal(t, n, l.db.count(t, "inbox"))
}

// Wherever a process is killed, each message has its effect once, however often it is delivered.
func TestAProcessIsKilledInEachGap(t *testing.T) {
	everyKind(t, func(t *testing.T, db *database) {
		for _, gap := range []string{received, marked, written, committed, skipped} {
			t.Run(gap, func(t *testing.T) {
				l := newLine(t, db)
				l.twice(t, 30)
				p := l.spawn(t, "consumer", gap, "10")
				require.Equal(t, []string{"here"}, p.Lines(1))
				p.Kill()
				l.finish(t, 30)
				db.exec(t, "DELETE FROM effects")
				db.exec(t, "DELETE FROM inbox")
			})
		}
	})
}

// Processes are killed again and again, at any line, while messages are delivered twice each.
func TestProcessesAreKilledAllTheTime(t *testing.T) {
	everyKind(t, func(t *testing.T, db *database) {
		n := 300
		kills := 3
		if services.All() {
			n = 20000
			kills = 30
		}
		l := newLine(t, db)
		l.twice(t, n)
		for i := range kills {
			one := l.spawn(t, "consumer", nowhere, "0")
			two := l.spawn(t, "consumer", nowhere, "0")
			was := db.count(t, "effects")
			for since := time.Now(); db.count(t, "effects") < min(was+n/kills/3, n) && time.Since(since) < 5*time.Second; {
				time.Sleep(sqltest.Recount(n/kills) + time.Duration(i%7)*time.Millisecond)
			}
			one.Kill()
			two.Kill()
		}
		l.finish(t, n)
	})
}

// outboxDB is a database as package outbox takes it.
type outboxDB struct{ db *engine.Database }

func (o outboxDB) Database() *engine.Database { return o.db }

func (l *line) outbox() *outbox.Box {
	return outbox.New(outboxDB{l.db.Database}, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
}

// chain is a runtime that consumes, writes and publishes in one transaction, relays that, and consumes it.
func (l *line) chain() *settle.Runtime {
	out := l.outbox()
	first := billing()
	second := billing()
	second.Consumer = "shipping"
	rt := &settle.Runtime{Logger: sqltest.Quiet}
	l.db.inbox(first).handle(rt, &rabbit.ClassicQueue{Broker: l.broker, Queue: l.queue}, func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
		if err := l.db.write(ctx, tx, d); err != nil {
			return settle.Retry(err)
		}
		if err := out.Record(ctx, tx, settle.Message{To: l.next(), Body: []byte(d.ID)}); err != nil {
			return settle.Retry(err)
		}
		return settle.Ack()
	}, settle.Options{Workers: 2, Timeout: time.Minute})
	l.db.inbox(second).handle(rt, &rabbit.ClassicQueue{Broker: l.broker, Queue: l.next()}, func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
		if _, err := tx.Exec(ctx, "INSERT INTO shipped (id) VALUES ("+l.db.Dialect.Placeholder(1)+")", string(d.Body)); err != nil {
			return settle.Retry(err)
		}
		return settle.Ack()
	}, settle.Options{Workers: 2, Timeout: time.Minute})
	relay := &outbox.Relay{Box: out, Publisher: &rabbit.Publisher{Broker: l.broker}, Done: outbox.OnConfirm, Lease: time.Second}
	go func() { _ = relay.Run(context.Background()) }()
	return rt
}

// With the outbox in the same transaction, what is consumed, written, published and consumed again has each effect once, wherever
// the processes are killed.
func TestConsumeWriteAndPublish(t *testing.T) {
	everyKind(t, func(t *testing.T, db *database) {
		const n = 60
		l := newLine(t, db)
		require.NoError(t, l.outbox().CreateTable(context.Background()))
		db.exec(t, "CREATE TABLE shipped (id varchar(100) NOT NULL)")
		l.twice(t, n)
		for at := n / 6; at <= n; at += n / 6 {
			p := l.spawn(t, "chain")
			require.Eventually(t, func() bool { return db.count(t, "shipped") >= at }, sqltest.Deadline, time.Millisecond, "%d", at)
			p.Kill()
		}
		assert.Equal(t, n, db.count(t, "shipped"))
		assert.Equal(t, n, sqltest.One[int](t, db.Database, "SELECT count(DISTINCT id) FROM shipped"))
		assert.Equal(t, n, db.count(t, "effects"))
	})
}
