package outbox_test

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// A marker wraps a handler, so that it marks records and is not called for duplicates.
type marker func(db *database, box *outbox.Box) settle.Middleware

var markers = map[string]marker{
	"Middleware": func(_ *database, box *outbox.Box) settle.Middleware { return box.Middleware() },
	"MarkIn": func(db *database, box *outbox.Box) settle.Middleware {
		return func(next settle.Handler) settle.Handler {
			return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				tx, err := db.begin(ctx)
				if err != nil {
					return settle.Retry(err)
				}
				defer func() { _ = tx.rollback() }()
				switch first, err := box.MarkIn(ctx, tx, d); {
				case err != nil:
					return settle.Retry(err)
				case !first:
					return settle.Ack()
				}
				if o := next(ctx, d); o.Action() != settle.ActionAck {
					return o
				}
				if err := tx.commit(); err != nil {
					return settle.Retry(err)
				}
				return settle.Ack()
			}
		}
	},
}

// eachMarker runs a test with each marker on each database.
func eachMarker(t *testing.T, test func(t *testing.T, s store, mark marker)) {
	t.Parallel()
	for name, mark := range markers {
		t.Run(name, func(t *testing.T) { everyStore(t, func(t *testing.T, s store) { test(t, s, mark) }) })
	}
}

// A markingConsumer lists the bodies that reach its handler, and the outcomes of all deliveries.
type markingConsumer struct {
	mu       sync.Mutex // guards the fields below
	handled  []string
	outcomes []settle.Outcome
}

// consumeMarking starts a consumer with one worker. It acks every delivery, whatever its outcome.
func consumeMarking(t *testing.T, source settle.Source, mark settle.Middleware) *markingConsumer {
	c := new(markingConsumer)
	handler := mark(func(_ context.Context, d *settle.Delivery) settle.Outcome {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.handled = append(c.handled, string(d.Body))
		return settle.Ack()
	})
	var runtime *settle.Runtime
	sqltest.Serve(t, func(rt *settle.Runtime) {
		runtime = rt
		rt.Handle(source, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			o := handler(ctx, d)
			c.mu.Lock()
			defer c.mu.Unlock()
			c.outcomes = append(c.outcomes, o)
			return settle.Ack()
		}, settle.Options{Workers: 1})
	})
	require.Eventually(t, func() bool { return runtime.Ready() == nil }, sqltest.Deadline, time.Millisecond)
	return c
}

// await waits for n deliveries in all, and returns their outcomes.
func (c *markingConsumer) await(t *testing.T, n int) (outcomes []settle.Outcome) {
	t.Helper()
	require.Eventually(t, func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		outcomes = slices.Clone(c.outcomes)
		return len(outcomes) >= n
	}, sqltest.Deadline, time.Millisecond)
	return outcomes
}

// awaitAcks waits for n acked deliveries in all, and returns the bodies that were handled.
func (c *markingConsumer) awaitAcks(t *testing.T, n int) []string {
	t.Helper()
	for _, o := range c.await(t, n) {
		require.Equal(t, settle.Ack(), o, "%v", o.Cause())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.handled)
}

// relayed records messages, and returns them as a relay has sent them, without their destination.
func relayed(t *testing.T, db *database, box *outbox.Box, msgs ...settle.Message) (sent []settle.Message) {
	t.Helper()
	db.record(t, box, msgs...)
	p := &fakePublisher{}
	defer start(t, &outbox.Relay{Box: box, Publisher: p})()
	for _, c := range p.await(t, len(msgs)) {
		c.To = ""
		sent = append(sent, c.Message)
	}
	return sent
}

var tenBodies = []string{"m0", "m1", "m2", "m3", "m4", "m5", "m6", "m7", "m8", "m9"}

// Each queue gets two copies of each record. The third starts after the others have marked all records.
func TestMarks_EachQueueOfAFanOutHandlesARecordOnce(t *testing.T) {
	eachMarker(t, func(t *testing.T, s store, mark marker) {
		b := newBroker(t, services.URL(t, services.Rabbit))
		key := fmt.Sprintf("settle-outbox-%d-%d", os.Getpid(), queues.Add(1))
		var sources []settle.Source
		for _, name := range []string{key + "-billing", key + "-shipping", key + "-audit"} {
			require.NoError(t, b.Declare(t.Context(), rabbit.Topology{
				Queues:   []rabbit.Queue{{Name: name, Kind: rabbit.Classic, Expires: 10 * time.Minute}},
				Bindings: []rabbit.Binding{{Exchange: "amq.topic", Queue: name, Key: key}},
			}))
			sources = append(sources, &rabbit.ClassicQueue{Broker: b, Queue: name})
		}
		db, box, _ := standard(t, s)
		early := []*markingConsumer{consumeMarking(t, sources[0], mark(db, box)), consumeMarking(t, sources[1], mark(db, box))}
		msgs := texts(10, "m")
		for i := range msgs {
			msgs[i].To = key
		}
		db.record(t, box, msgs...)
		p := &rabbit.Publisher{Broker: b, Exchange: "amq.topic"}
		start(t, &outbox.Relay{Box: box, Publisher: publishFunc(func(ctx context.Context, msgs ...settle.Message) error {
			if err := p.Publish(ctx, msgs...); err != nil {
				return err
			}
			return p.Publish(ctx, msgs...)
		})})
		for _, c := range early {
			assert.ElementsMatch(t, tenBodies, c.awaitAcks(t, 20))
		}
		awaitCounts(t, box, outbox.Counts{})
		assert.ElementsMatch(t, tenBodies, consumeMarking(t, sources[2], mark(db, box)).awaitAcks(t, 20))
	})
}

// The instances of a broadcast have the same queue name. The second gets its copy after the first has marked it.
func TestMarks_EachInstanceOfABroadcastHandlesARecord(t *testing.T) {
	t.Parallel()
	s := newStore(t, inSQLite)
	db, box, log := standard(t, s)
	b := newBroker(t, services.URL(t, services.Rabbit))
	key := fmt.Sprintf("settle-outbox-%d-%d", os.Getpid(), queues.Add(1))
	sent := relayed(t, db, box, text("m"))[0]
	for range 2 {
		source := &rabbit.BroadcastQueue{Broker: b, Bindings: []rabbit.Binding{{Exchange: "amq.topic", Key: key}}}
		c := consumeMarking(t, source, outbox.New(db, outbox.Standard("outbox"), log.options()).Middleware())
		require.NoError(t, (&rabbit.Publisher{Broker: b, Exchange: "amq.topic", RoutingKey: key}).Publish(t.Context(), sent, sent))
		assert.Equal(t, []string{"m"}, c.awaitAcks(t, 2))
	}
}

func TestMarks_ForwardedHeaderSkipsNothing(t *testing.T) {
	t.Parallel()
	for name, mark := range markers {
		t.Run(name, func(t *testing.T) {
			eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
				var broker settlemem.Broker
				orders := broker.Queue("orders")
				invoices := broker.Queue("invoices")
				sent := relayed(t, db, box, text("order"))[0]
				forwarded := func(id, body string) settle.Message {
					return settle.Message{ID: id, Body: []byte(body), Headers: sent.Headers}
				}
				require.NoError(t, orders.Publish(t.Context(), sent, forwarded("", "order"), forwarded("next", "next"), sent))
				assert.Equal(t, []string{"order", "order", "next"}, consumeMarking(t, orders, mark(db, box)).awaitAcks(t, 4))
				require.NoError(t, invoices.Publish(t.Context(), sent, forwarded("", "a"), forwarded("", "b"), sent))
				assert.Equal(t, []string{"order", "a", "b"}, consumeMarking(t, invoices, mark(db, box)).awaitAcks(t, 4))

				withHeader := func(name, value string) settle.Message {
					m := settle.Message{Body: []byte("mail"), Headers: maps.Clone(sent.Headers)}
					m.Headers[name] = value
					return m
				}
				mail := broker.Queue("mail")
				require.NoError(t, mail.Publish(t.Context(), withHeader("to", "buyer"), withHeader("to", "seller"),
					withHeader("x-delivery-count", "1"), withHeader("x-delivery-count", "2")))
				assert.Len(t, consumeMarking(t, mail, mark(db, box)).awaitAcks(t, 4), 3, "a broker's header does not tell two messages apart")
			})
		})
	}
}

// A mark names no queue if an earlier release has written it, or MarkIn with a Delivery that the caller has built.
func TestMarks_MarkWithoutAQueueCountsForAll(t *testing.T) {
	eachMarker(t, func(t *testing.T, s store, mark marker) {
		db, box, _ := standard(t, s)
		sent := relayed(t, db, box, text("cancelled"), text("new"))
		first, err := box.MarkIn(t.Context(), db.Database().DB, &settle.Delivery{Headers: sent[0].Headers})
		require.NoError(t, err)
		require.True(t, first)
		var broker settlemem.Broker
		for _, q := range []*settlemem.Queue{broker.Queue("orders"), broker.Queue("invoices")} {
			require.NoError(t, q.Publish(t.Context(), slices.Concat(sent, sent)...))
			assert.Equal(t, []string{"new"}, consumeMarking(t, q, mark(db, box)).awaitAcks(t, 4))
		}
	})
}

// The transactions have taken their snapshots before the first one commits its receipt.
func TestMarkIn_SeesReceiptsOutsideItsSnapshot(t *testing.T) {
	t.Parallel()
	onStores(t, []string{inMySQL, inMariaDB}, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		sent := relayed(t, db, box, text("m"))[0]
		var marks []func() bool
		for _, queue := range []string{"billing", "shipping", "billing", "shipping"} {
			q := new(settlemem.Broker).Queue(queue)
			require.NoError(t, q.Publish(t.Context(), sent))
			var d *settle.Delivery
			consumeMarking(t, q, func(settle.Handler) settle.Handler {
				return func(_ context.Context, received *settle.Delivery) settle.Outcome {
					d = received
					return settle.Ack()
				}
			}).await(t, 1)
			tx, err := s.open(t).DB.(*mysql.DB).SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
			require.NoError(t, err)
			require.NoError(t, tx.QueryRowContext(t.Context(), "SELECT count(*) FROM outbox").Scan(new(int)))
			marks = append(marks, func() bool {
				first, err := box.MarkIn(t.Context(), mysql.Tx(tx), d)
				require.NoError(t, err)
				require.NoError(t, tx.Commit())
				return first
			})
		}
		assert.Equal(t, []bool{true, true, false, false}, []bool{marks[0](), marks[1](), marks[2](), marks[3]()})
	})
}

func TestMarks_MissingReceiptsTableFailsEarly(t *testing.T) {
	eachMarker(t, func(t *testing.T, s store, mark marker) {
		db, box, log := standard(t, s)
		sent := relayed(t, db, box, text("m"))[0]
		db.exec(t, "DROP TABLE IF EXISTS outbox_receipts")
		box = outbox.New(db, outbox.Standard("outbox"), log.options())

		var broker settlemem.Broker
		q := broker.Queue("orders")
		require.NoError(t, q.Publish(t.Context(), sent))
		c := consumeMarking(t, q, mark(db, box))
		var config *settle.ConfigError
		require.ErrorAs(t, c.await(t, 1)[0].Cause(), &config)
		assert.Contains(t, config.Fix, "Migrate")
		assert.Empty(t, c.handled)
		awaitCounts(t, box, outbox.Counts{Waiting: 1})
		require.ErrorAs(t, (&outbox.Relay{Box: box, Publisher: &fakePublisher{}, Done: outbox.OnMark}).Run(t.Context()), &config)
		assert.Equal(t, "Receipts", config.Setting)

		db.record(t, box, text("confirmed"))
		stop := start(t, &outbox.Relay{Box: box, Publisher: &fakePublisher{}, Done: outbox.OnConfirm})
		awaitCounts(t, box, outbox.Counts{Waiting: 1})
		stop()
		require.Eventually(t, func() bool {
			n, err := box.Purge(t.Context(), 0)
			return assert.NoError(t, err) && n == 1
		}, sqltest.Deadline, time.Millisecond, "OnConfirm and Purge need no receipts")

		require.NoError(t, db.Database().Migrate(t.Context(), box.Migrations()))
		require.NoError(t, q.Publish(t.Context(), sent, sent))
		assert.Equal(t, []settle.Outcome{settle.Ack(), settle.Ack()}, c.await(t, 3)[1:])
		assert.Equal(t, []string{"m"}, c.handled)
	})
}

// The role has the privileges that marking needs on the other two tables.
func TestMarks_ForbiddenReceiptsTableFailsEarly(t *testing.T) {
	t.Parallel()
	s := newStore(t, inPostgres)
	db, box, log := standard(t, s)
	q := new(settlemem.Broker).Queue("orders")
	require.NoError(t, q.Publish(t.Context(), relayed(t, db, box, text("m"))...))
	theirs := outbox.New(db.as(t, s, "SELECT, UPDATE, DELETE").open(t), outbox.Standard("outbox"), log.options())
	db.exec(t, "REVOKE ALL ON outbox_receipts FROM "+sqltest.One[string](t, db.Database(), "SELECT current_schema()::text"))

	c := consumeMarking(t, q, theirs.Middleware())
	var config *settle.ConfigError
	require.ErrorAs(t, c.await(t, 1)[0].Cause(), &config)
	assert.ErrorContains(t, config, "outbox_receipts")
	assert.Empty(t, c.handled)
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	relay := &outbox.Relay{Box: theirs, Publisher: &fakePublisher{}, Done: outbox.OnMark, Keep: time.Hour}
	assert.ErrorContains(t, relay.Run(ctx), "outbox_receipts")
}

func TestPurge_DeletesReceipts(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		var broker settlemem.Broker
		q := broker.Queue("orders")
		sent := relayed(t, db, box, text("m"))[0]
		require.NoError(t, q.Publish(t.Context(), sent))
		c := consumeMarking(t, q, box.Middleware())
		c.awaitAcks(t, 1)
		count := "SELECT count(*) FROM " + nameOf(box) + "_receipts"
		require.Equal(t, 1, sqltest.One[int](t, db.Database(), count))
		require.Eventually(t, func() bool {
			n, err := box.Purge(t.Context(), 0)
			return assert.NoError(t, err) && n == 1
		}, sqltest.Deadline, time.Millisecond)
		require.NoError(t, q.Publish(t.Context(), sent))
		c.awaitAcks(t, 2)
		assert.Zero(t, sqltest.One[int](t, db.Database(), count), "a copy of a deleted record leaves none either")
	})
}

// Both outboxes have a record 1, and use the default header.
func TestMarks_IgnoreIntegerIDOfAnotherOutbox(t *testing.T) {
	eachMarker(t, func(t *testing.T, s store, mark marker) {
		db := s.open(t)
		id := map[string]string{inSQLite: "INTEGER PRIMARY KEY", inPostgres: "serial PRIMARY KEY"}[s.kind]
		if id == "" {
			id = "int AUTO_INCREMENT PRIMARY KEY"
		}
		var boxes []*outbox.Box
		var broker settlemem.Broker
		q := broker.Queue("orders")
		for _, name := range []string{"theirs", "ours"} {
			db.exec(t, "CREATE TABLE "+name+" (id "+id+", name text, payload text)")
			box := newBox(t, db, outbox.Table{Name: name, ID: "id", To: "name", Payload: "payload"}, new(events))
			boxes = append(boxes, box)
			sent := relayed(t, db, box, text(name))[0]
			require.NoError(t, q.Publish(t.Context(), sent, sent))
		}
		assert.Equal(t, []string{"theirs", "theirs", "ours"}, consumeMarking(t, q, mark(db, boxes[1])).awaitAcks(t, 4))
		awaitCounts(t, boxes[1], outbox.Counts{})
	})
}

// The mark would be stored before the handler's transaction commits, and would outlast its failure.
func TestMiddleware_RejectsTransactionalHandler(t *testing.T) {
	t.Parallel()
	db, box, _ := standard(t, newStore(t, inSQLite))
	jobs := newStore(t, inSQLite).open(t).DB.(*sqlite.DB).Queue(sqlq.Standard("jobs", "orders"))
	require.NoError(t, jobs.CreateTable(t.Context()))
	require.NoError(t, jobs.Publish(t.Context(), relayed(t, db, box, text("m"))...))
	outcomes := make(chan settle.Outcome, 1)
	report := func(next settle.Handler) settle.Handler {
		return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			outcomes <- next(ctx, d)
			return settle.Ack()
		}
	}
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		sqlite.HandleTx(rt, jobs, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() },
			settle.Options{Timeout: 10 * time.Second, Middleware: []settle.Middleware{report, box.Middleware()}})
	})
	select {
	case o := <-outcomes:
		var config *settle.ConfigError
		require.ErrorAs(t, o.Cause(), &config)
		assert.Contains(t, config.Fix, "MarkIn")
	case <-time.After(sqltest.Deadline):
		t.Fatal("the message was not delivered:", stop())
	}
	awaitCounts(t, box, outbox.Counts{Waiting: 1})
}
