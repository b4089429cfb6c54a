package outbox_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file has end-to-end tests on real servers: a database, a relay, RabbitMQ and a consumer.

// pipeline is an outbox and the RabbitMQ queue that it is relayed to.
type pipeline struct {
	store store
	db    *database
	box   *outbox.Box
	log   *events

	server string // the address of RabbitMQ
	queue  string
}

var queues atomic.Int64

// newPipeline creates the tables and the queue. Handlers write to the table handled, and a trigger
// logs each mark in the table marks.
func newPipeline(t *testing.T, s store) *pipeline {
	t.Helper()
	l := &pipeline{store: s, server: services.URL(t, services.Rabbit), queue: fmt.Sprintf("settle-outbox-%d-%d", os.Getpid(), queues.Add(1))}
	l.db, l.box, l.log = standard(t, s)
	l.db.exec(t, "CREATE TABLE handled (id varchar(64) NOT NULL)")
	l.db.exec(t, "CREATE TABLE marks (id varchar(64) NOT NULL)")
	const change = "AFTER UPDATE OF processed_at ON outbox FOR EACH ROW WHEN (new.processed_at IS NOT NULL)"
	switch s.kind {
	case inSQLite:
		l.db.exec(t, "CREATE TRIGGER marked "+change+" BEGIN INSERT INTO marks VALUES (new.id); END")
	case inPostgres:
		l.db.exec(t, "CREATE FUNCTION marked() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO marks VALUES (new.id); RETURN new; END'")
		l.db.exec(t, "CREATE TRIGGER marked "+change+" EXECUTE FUNCTION marked()")
	default:
		l.db.exec(t, "CREATE TRIGGER marked AFTER UPDATE ON outbox FOR EACH ROW INSERT INTO marks SELECT new.id FROM DUAL WHERE new.processed_at IS NOT NULL")
	}
	b := newBroker(t, l.server)
	require.NoError(t, b.Declare(context.Background(), rabbit.Topology{Queues: []rabbit.Queue{{Name: l.queue, Kind: rabbit.Classic, Expires: 10 * time.Minute}}}))
	return l
}

func newBroker(t testing.TB, server string) *rabbit.Broker {
	t.Helper()
	b, err := openBroker(server)
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), sqltest.Deadline)
		defer cancel()
		require.NoError(t, b.Close(ctx))
	})
	return b
}

func openBroker(server string) (*rabbit.Broker, error) {
	return rabbit.New(rabbit.Config{URLs: []string{server}, Logger: slog.New(slog.DiscardHandler)})
}

// message returns the n-th test message.
func (l *pipeline) message(n int) settle.Message {
	return settle.Message{To: l.queue, Key: fmt.Sprint(n % 7), Body: fmt.Append(nil, n)}
}

// record records messages, a few in each transaction.
func (l *pipeline) record(t *testing.T, from, to int) {
	t.Helper()
	for from < to {
		var msgs []settle.Message
		for ; from < to && len(msgs) < 10; from++ {
			msgs = append(msgs, l.message(from))
		}
		l.db.record(t, l.box, msgs...)
	}
}

// maxPause makes the relay resend a record whose mark failed before a long test times out.
const maxPause = time.Minute

// relay starts a relay in this process.
func (l *pipeline) relay(t *testing.T, b *rabbit.Broker) (stop func()) {
	t.Helper()
	return start(t, &outbox.Relay{Box: l.box, Publisher: &rabbit.Publisher{Broker: b}, Lease: time.Second, MaxPause: maxPause})
}

// consume starts a consumer that logs each record in the table handled.
func (l *pipeline) consume(t *testing.T, b *rabbit.Broker, workers int) (stop func() error) {
	t.Helper()
	return sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(&rabbit.ClassicQueue{Broker: b, Queue: l.queue}, handle(l.db, nil), settle.Options{
			Workers: workers, Middleware: []settle.Middleware{l.box.Middleware()},
		})
	})
}

// handle writes the id of the record to the table handled, and then calls after, if there is one.
func handle(db *database, after func()) settle.Handler {
	insert := "INSERT INTO handled VALUES (" + db.Database().Dialect.Placeholder(1) + ")"
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		step := engine.Step{SQL: insert, Args: []any{d.Headers.Get(outbox.DefaultHeader)}}
		if err := db.Database().Batch(ctx, db.Database().DB, func() []engine.Step { return []engine.Step{step} }); err != nil {
			return settle.Retry(err)
		}
		if after != nil {
			after()
		}
		return settle.Ack()
	}
}

// awaitAllMarked waits until all n records are marked, and asserts that each was marked once.
func (l *pipeline) awaitAllMarked(t *testing.T, n int) {
	t.Helper()
	count := func(sql string) int { return sqltest.One[int](t, l.db.Database(), sql) }
	// On a busy MySQL server a mark can time out on a lock repeatedly. It then goes to the side
	// table.
	const beside = "(SELECT count(*) FROM outbox_relay WHERE state = 'done')"
	marked := 0
	for since := time.Now(); marked < n; time.Sleep(sqltest.RecountDelay(n - marked)) {
		if now := count("SELECT count(*) + " + beside + " FROM outbox WHERE processed_at IS NOT NULL"); now > marked {
			marked = now
			since = time.Now()
		}
		if time.Since(since) > sqltest.Deadline {
			require.FailNow(t, "marking has stalled", "%d of %d records are; %d copies were sent, %d skipped, %d marks failed\n%s", marked, n,
				l.log.count(outbox.EventSent), l.log.count(outbox.EventSkipped), l.log.count(outbox.EventMarkFailed), l.log.log())
		}
	}
	assert.Equal(t, n, count("SELECT count(*) FROM outbox"))
	assert.Equal(t, n, count("SELECT count(*) + "+beside+" FROM marks"), "no record is marked twice")
	assert.Equal(t, n, count("SELECT count(DISTINCT id) + "+beside+" FROM marks"))
	most := 0
	if l.db.kind == inMySQL || l.db.kind == inMariaDB {
		most = n / 100
	}
	assert.LessOrEqual(t, count("SELECT "+beside), most, "marks in the side table alone")
	assert.Equal(t, n, count("SELECT count(DISTINCT id) FROM handled"), "every record was handled")
	awaitCounts(t, l.box, outbox.Counts{})
}

// Two relays and two consumers run while writers commit and roll back. Each committed record must
// be marked exactly once. make test-all uses 3,000 records.
func TestRabbit_MarksEveryRecordOnce(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		if s.kind == inSQLite {
			services.Extended(t)
		}
		records := 400
		if services.All() {
			records = 3000
		}
		l := newPipeline(t, s)
		other := s.open(t)
		second := outbox.New(other, outbox.Standard("outbox"), l.log.options())
		for range 2 {
			l.consume(t, newBroker(t, l.server), 8)
		}
		l.relay(t, newBroker(t, l.server))
		p := &rabbit.Publisher{Broker: newBroker(t, l.server)}
		start(t, &outbox.Relay{Box: second, MaxPause: maxPause, Publisher: publishFunc(func(ctx context.Context, msgs ...settle.Message) error {
			_ = p.Publish(ctx, msgs[0]) // a duplicate that races with the real send
			return p.Publish(ctx, msgs...)
		})})
		// SQLite's write lock is not fair, so a writer must retry under this much contention.
		begin := func() (transaction, error) {
			for since := time.Now(); ; {
				tx, err := l.db.begin(context.Background())
				if err == nil || !strings.Contains(err.Error(), "SQLITE_BUSY") || time.Since(since) > sqltest.Deadline {
					return tx, err
				}
			}
		}
		// Throttle the writers. A record that waits longer than the relay's pause is resent
		// repeatedly, and on a busy machine these duplicates would fill the queue.
		const writers = 4
		ahead := s.some(1000)
		var turn sync.Mutex // writers queue up, so that none starves until its deadline
		var written atomic.Int64
		room := func(n int64) bool {
			turn.Lock()
			defer turn.Unlock()
			defer written.Add(n)
			near := func() bool { return int(written.Load())-l.log.count(outbox.EventMarked) < ahead }
			return assert.Eventually(t, near, sqltest.Deadline, 20*time.Millisecond, "the consumers have stalled")
		}
		var writing sync.WaitGroup
		for w := range writers {
			writing.Go(func() {
				for n := w * records / writers; n < (w+1)*records/writers; n += 50 {
					if !room(50) {
						return
					}
					tx, err := begin()
					if !assert.NoError(t, err) {
						return
					}
					var msgs []settle.Message
					for i := n; i < n+50; i++ {
						msgs = append(msgs, l.message(i))
					}
					if n%300 == 0 && assert.NoError(t, l.box.Record(context.Background(), tx, l.message(-1))) {
						assert.NoError(t, tx.rollback())
						if tx, err = begin(); !assert.NoError(t, err) {
							return
						}
					}
					assert.NoError(t, l.box.Record(context.Background(), tx, msgs...))
					assert.NoError(t, tx.commit())
				}
			})
		}
		writing.Wait()
		l.awaitAllMarked(t, records)
		t.Logf("%d records, %d copies, %d of them skipped", records, l.log.count(outbox.EventSent), l.log.count(outbox.EventSkipped))
	})
}

// The broker is down for the first ten seconds. No record is lost, and no send is counted.
func TestRabbit_SurvivesBrokerOutageAtStart(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		records := 60
		l := newPipeline(t, s)
		proxy := faults.Proxy(t, l.server)
		proxy.Refuse()
		start(t, &outbox.Relay{Box: l.box, Publisher: &rabbit.Publisher{Broker: newBroker(t, proxy.URL())}, PublishTimeout: 2 * time.Second})
		l.consume(t, newBroker(t, l.server), 4)
		l.record(t, 0, records/2)
		time.Sleep(10 * time.Second) // the length of the outage
		require.Eventually(t, func() bool { return l.log.count(outbox.EventHeld) > 0 }, sqltest.Deadline, time.Millisecond)
		assert.Zero(t, l.log.count(outbox.EventSent))
		proxy.Restore()
		l.record(t, records/2, records)
		l.awaitAllMarked(t, records)
		for _, e := range l.log.of(outbox.EventSent) {
			assert.Equal(t, 1, e.Sends, "record %s", e.Record)
		}
		assert.NotContains(t, l.log.log(), url.UserPassword("guest", "guest").String(), "no password in a log")
	})
}

func TestRabbit_SurvivesRepeatedDisconnects(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		records := 120
		l := newPipeline(t, s)
		proxy := faults.Proxy(t, l.server)
		b := newBroker(t, proxy.URL())
		start(t, &outbox.Relay{Box: l.box, Publisher: &rabbit.Publisher{Broker: b}, Lease: 300 * time.Millisecond, Batch: 20})
		l.consume(t, newBroker(t, l.server), 4)
		for n := 0; n < records; n += records / 6 {
			l.record(t, n, n+records/6)
			proxy.Sever()
		}
		l.awaitAllMarked(t, records)
	})
}

// An unroutable record is parked with the server's reason. A full queue blocks only the keys
// of its own records.
func TestRabbit_HandlesUnroutableRecordAndFullQueue(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		l := newPipeline(t, s)
		b := newBroker(t, l.server)
		full := l.queue + "-full"
		require.NoError(t, b.Declare(context.Background(), rabbit.Topology{Queues: []rabbit.Queue{{
			Name: full, Kind: rabbit.Classic, Expires: time.Minute, MaxLength: 1, Overflow: rabbit.RejectPublish,
		}}}))
		l.db.record(t, l.box,
			settle.Message{To: l.queue + "-nowhere", Key: "a", Body: []byte("lost")},
			settle.Message{To: full, Key: "b", Body: []byte("fits")},
			settle.Message{To: full, Key: "b", Body: []byte("does not")},
			settle.Message{To: full, Key: "b", Body: []byte("does not either")},
			settle.Message{To: l.queue, Key: "a", Body: []byte("goes")},
			settle.Message{To: l.queue, Body: []byte("goes too")},
		)
		l.relay(t, b)
		require.Eventually(t, func() bool { return l.log.count(outbox.EventParked) > 1 && l.log.count(outbox.EventSent) == 3 }, sqltest.Deadline, 5*time.Millisecond)
		l.consume(t, b, 1)
		awaitCounts(t, l.box, outbox.Counts{Waiting: 4})
		require.Eventually(t, func() bool { return strings.Contains(l.log.log(), "there is none") }, sqltest.Deadline, 5*time.Millisecond)
	})
}
