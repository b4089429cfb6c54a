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
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file has end-to-end tests with RabbitMQ, a database, and child processes that get SIGKILL.

// roles are the programs that a child process can run. [pipeline.spawn] passes the arguments.
var roles = map[string]func(args []string) error{
	"consumer": consumer,
	"chain": func(args []string) error {
		return withPipeline(args, func(l *pipeline) error { return l.chain().Run(context.Background()) })
	},
}

// The points at which a consumer can be killed.
const (
	nowhere   = ""
	received  = "received"  // before the transaction begins
	marked    = "marked"    // before the handler writes
	written   = "written"   // before the commit
	committed = "committed" // before the ack
	skipped   = "skipped"   // before the ack of a duplicate
)

// pipeline is a RabbitMQ queue and the database that its consumers write to.
type pipeline struct {
	db            *database
	broker        *rabbit.Broker
	server, queue string
}

var pipelines atomic.Int64

// newPipeline creates the tables and two queues. Handlers of the first queue publish to the second.
func newPipeline(t *testing.T, db *database) *pipeline {
	t.Helper()
	l := &pipeline{db: db, server: services.URL(t, services.Rabbit), queue: fmt.Sprintf("settle-inbox-%d-%d", os.Getpid(), pipelines.Add(1))}
	var err error
	l.broker, err = openBroker(l.server)
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), sqltest.Deadline)
		defer cancel()
		require.NoError(t, l.broker.Close(ctx))
	})
	var queues []rabbit.Queue
	for _, name := range []string{l.queue, l.next()} {
		queues = append(queues, rabbit.Queue{Name: name, Kind: rabbit.Classic, Expires: 10 * time.Minute})
	}
	require.NoError(t, l.broker.Declare(context.Background(), rabbit.Topology{Queues: queues}))
	db.newInbox(t, billing())
	return l
}

func openBroker(server string) (*rabbit.Broker, error) {
	return rabbit.New(rabbit.Config{URLs: []string{server}, Logger: slog.New(slog.DiscardHandler)})
}

func (l *pipeline) next() string { return l.queue + "-next" }

func (l *pipeline) spawn(t *testing.T, role string, more ...string) *sqltest.Process {
	t.Helper()
	return sqltest.Spawn(t, role, append([]string{l.db.variant, l.db.url, l.server, l.queue}, more...)...)
}

// withPipeline opens the pipeline in a child process and calls do.
func withPipeline(args []string, do func(*pipeline) error) error {
	db, err := open(args[0], args[1])
	if err != nil {
		return err
	}
	b, err := openBroker(args[2])
	if err != nil {
		return err
	}
	return do(&pipeline{db: db, broker: b, server: args[2], queue: args[3]})
}

// twice publishes n messages, and all of them a second time.
func (l *pipeline) publishTwice(t *testing.T, n int) {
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

// consumer is a child process that handles messages. It hangs when the n-th message reaches the
// chosen kill point.
func consumer(args []string) error {
	return withPipeline(args, func(l *pipeline) error {
		n, err := strconv.Atoi(args[5])
		if err != nil {
			return err
		}
		var passed atomic.Int64
		rt := &settle.Runtime{Logger: sqltest.Quiet}
		l.handle(rt, func(point string) {
			if point == args[4] && passed.Add(1) == int64(n) {
				fmt.Println("here")
				select {}
			}
		})
		return rt.Run(context.Background())
	})
}

// watched is a queue that calls at before it settles each message.
type watched struct {
	*rabbit.ClassicQueue
	at func(point string)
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
	at func(point string)
}

func (w watchedConsumer) Settle(ctx context.Context, batch []settle.Settlement) {
	for range batch {
		w.at(committed)
	}
	w.Consumer.Settle(ctx, batch)
}

// handle registers a handler that writes to the table effects, and calls at at each kill point.
func (l *pipeline) handle(rt *settle.Runtime, at func(point string)) *settle.Subscription {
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

// finish handles the remaining messages and asserts that each of the n messages took effect once.
func (l *pipeline) finish(t *testing.T, n int) {
	t.Helper()
	since := time.Now()
	before := -1
	for { // a runtime that stops may release messages, so repeat until none is left
		var sub *settle.Subscription
		stop := sqltest.Serve(t, func(rt *settle.Runtime) { sub = l.handle(rt, func(string) {}) })
		left := func() int {
			depth, err := sub.Depth(context.Background())
			if err != nil || depth.Ready == nil {
				return -1
			}
			return *depth.Ready
		}
		for now := -1; now != 0 || sub.Status().InWork > 0; time.Sleep(sqltest.RecountDelay(now)) {
			if now = left(); now != before {
				since = time.Now()
				before = now
			}
			require.Less(t, time.Since(since), sqltest.Deadline, "no progress: %d messages are left", now)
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

func TestKill_AtEachStepTakesEffectOnce(t *testing.T) {
	services.Extended(t)
	everyKind(t, func(t *testing.T, db *database) {
		for _, point := range []string{received, marked, written, committed, skipped} {
			t.Run(point, func(t *testing.T) {
				l := newPipeline(t, db)
				l.publishTwice(t, 30)
				p := l.spawn(t, "consumer", point, "10")
				require.Equal(t, []string{"here"}, p.Lines(1))
				p.Kill()
				l.finish(t, 30)
				db.exec(t, "DELETE FROM effects")
				db.exec(t, "DELETE FROM inbox")
			})
		}
	})
}

// Every message is published twice, and the consumers are killed repeatedly.
func TestKill_AtRandomTimesTakesEffectOnce(t *testing.T) {
	services.Extended(t)
	everyKind(t, func(t *testing.T, db *database) {
		n := 300
		kills := 3
		if services.All() {
			n = 3000
			kills = 15
		}
		l := newPipeline(t, db)
		l.publishTwice(t, n)
		for i := range kills {
			one := l.spawn(t, "consumer", nowhere, "0")
			two := l.spawn(t, "consumer", nowhere, "0")
			was := db.count(t, "effects")
			for since := time.Now(); db.count(t, "effects") < min(was+n/kills/3, n) && time.Since(since) < 5*time.Second; {
				time.Sleep(sqltest.RecountDelay(n/kills) + time.Duration(i%7)*time.Millisecond)
			}
			one.Kill()
			two.Kill()
		}
		l.finish(t, n)
	})
}

// outboxDB adapts a database to outbox.DB.
type outboxDB struct{ db *engine.Database }

func (o outboxDB) Database() *engine.Database { return o.db }

func (l *pipeline) outbox() *outbox.Box {
	return outbox.New(outboxDB{l.db.Database}, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
}

// chain returns a runtime with two stages. The first writes a row and records an outbox message in
// one transaction. A relay sends that message to the second stage.
func (l *pipeline) chain() *settle.Runtime {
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

// Both stages of the chain take effect once per message, although the process is killed repeatedly.
func TestKill_InboxWithOutboxTakesEffectOnce(t *testing.T) {
	services.Extended(t)
	everyKind(t, func(t *testing.T, db *database) {
		const n = 60
		l := newPipeline(t, db)
		require.NoError(t, l.outbox().CreateTable(context.Background()))
		db.exec(t, "CREATE TABLE shipped (id varchar(100) NOT NULL)")
		l.publishTwice(t, n)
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
