package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file tests broker rejections: of one record, of all records, and of a backlog of records.

// vhost is a private virtual host with a user whose permissions a test can change. Initially the
// user may do everything, except publish to amq.topic with a routing key that does not start with
// "good".
type vhost struct {
	t          testing.TB
	name       string
	publishing *rabbit.Broker // connected as that user
	all        string         // the URL for a user with all permissions
}

func newVhost(t testing.TB) *vhost {
	t.Helper()
	v := &vhost{t: t, name: fmt.Sprintf("settle-outbox.%d", time.Now().UnixNano())}
	v.all = services.RabbitURLIn(t, services.Rabbit, v.name)
	v.ctl("add_vhost", v.name)
	t.Cleanup(func() { v.ctl("delete_vhost", v.name) })
	v.ctl("add_user", v.name, "secret")
	t.Cleanup(func() { v.ctl("delete_user", v.name) })
	v.ctl("set_permissions", "-p", v.name, "guest", ".*", ".*", ".*")
	v.ctl("set_permissions", "-p", v.name, v.name, ".*", ".*", ".*")
	v.ctl("set_topic_permissions", "-p", v.name, v.name, "amq.topic", "^good", ".*")
	v.publishing = newBroker(t, strings.Replace(v.all, "guest:guest", v.name+":secret", 1))
	return v
}

func (v *vhost) ctl(arguments ...string) {
	v.t.Helper()
	services.Ctl(v.t, services.Rabbit, arguments...)
}

// sinkQueue is a queue that counts the messages it receives by id.
type sinkQueue struct {
	name string
	ch   *amqp.Channel
	got  map[string]int
}

// sinkQueue declares a queue that the default exchange and amq.topic route to by its name.
func (v *vhost) sinkQueue(t testing.TB) *sinkQueue {
	t.Helper()
	conn, err := amqp.Dial(v.all)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	q := &sinkQueue{name: fmt.Sprintf("good.%d", queues.Add(1)), got: make(map[string]int)}
	q.ch, err = conn.Channel()
	require.NoError(t, err)
	_, err = q.ch.QueueDeclare(q.name, true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, q.ch.QueueBind(q.name, q.name, "amq.topic", false, nil))
	return q
}

// await waits until each of the messages has arrived.
func (q *sinkQueue) await(t testing.TB, ids []string) {
	t.Helper()
	require.Eventually(t, func() bool {
		for {
			d, ok, err := q.ch.Get(q.name, true)
			if err != nil || !ok {
				break
			}
			q.got[d.MessageId]++
		}
		for _, id := range ids {
			if q.got[id] == 0 {
				return false
			}
		}
		return true
	}, sqltest.Deadline, 10*time.Millisecond, "%v", q.got)
}

// once asserts that exactly these messages have arrived, none of them more than twice.
func (q *sinkQueue) once(t testing.TB, ids []string) {
	t.Helper()
	q.await(t, ids)
	assert.Len(t, q.got, len(ids), "nothing else arrives")
	for id, n := range q.got {
		assert.LessOrEqual(t, n, 2, id)
	}
}

// byExchange is a custom publisher that sends the messages for "elsewhere" to another exchange.
type byExchange struct{ main, other *rabbit.Publisher }

func (p byExchange) Publish(ctx context.Context, msgs ...settle.Message) error {
	all := &settle.PublishError{Total: len(msgs)}
	for i, m := range msgs {
		to := p.main
		if m.To == "elsewhere" {
			to = p.other
		}
		if err := to.Publish(ctx, m); err != nil {
			all.Failed = append(all.Failed, settle.FailedMessage{Index: i, Err: settle.PublishErrors(err, 1)[0]})
		}
	}
	if len(all.Failed) > 0 {
		return all
	}
	return nil
}

func TestRabbit_PermanentRejections(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := newVhost(t)
	t.Run("one of twenty", func(t *testing.T) { testOneRecordRejected(t, v) })
	t.Run("all", func(t *testing.T) { testAllRecordsRejected(t, v) })
}

// testOneRecordRejected has the server reject one record of twenty, at varying positions. That
// record is dead-lettered with the server's reason. The others arrive once, or twice if the
// rejection closed their channel.
func testOneRecordRejected(t *testing.T, v *vhost) {
	topic := &rabbit.Publisher{Broker: v.publishing, Exchange: "amq.topic", MaxBody: 1 << 30}
	for name, c := range map[string]struct {
		publisher settle.Publisher
		spoil     func(m *settle.Message)
		reason    string
	}{
		"too large":       {topic, func(m *settle.Message) { m.Body = make([]byte, 17<<20) }, "max_message_size of 16777216 bytes (406)"},
		"a forbidden key": {topic, func(m *settle.Message) { m.To = "bad" }, "the topic permissions of user"},
		"malformed":       {topic, func(m *settle.Message) { m.Priority = 1000 }, "priority 1000"},
		"no queue":        {&rabbit.Publisher{Broker: v.publishing}, func(m *settle.Message) { m.To = "bad" }, "could not be routed"},
		"no exchange": {
			byExchange{topic, &rabbit.Publisher{Broker: v.publishing, Exchange: "elsewhere"}},
			func(m *settle.Message) { m.To = "elsewhere" }, `the server has no exchange "elsewhere"`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachStore(t, func(t *testing.T, s store) {
				if name == "too large" && s.kind == inMariaDB {
					t.Skip("MariaDB has the same 16 MiB limit as RabbitMQ, so Record rejects the message first")
				}
				q := v.sinkQueue(t)
				db, box, log := standard(t, s)
				defer start(t, &outbox.Relay{Box: box, Publisher: c.publisher, MaxSends: 1})()
				rounds := []struct {
					bad int
					key string
				}{{9, "one"}, {9, ""}, {0, "one"}, {19, ""}}
				if name == "too large" { // this case is slow
					rounds = rounds[:1]
				}
				var good []string
				for aside, round := range rounds {
					var msgs []settle.Message
					for i := range 20 {
						m := settle.Message{ID: fmt.Sprintf("%d-%d", aside, i), To: q.name, Key: round.key, Body: []byte("x")}
						if i == round.bad {
							c.spoil(&m)
						} else {
							good = append(good, m.ID)
						}
						msgs = append(msgs, m)
					}
					db.record(t, box, msgs...)
					q.await(t, good)
					require.Eventually(t, func() bool { // skips the wait of a parked record
						db.exec(t, "UPDATE outbox_relay SET locked_until = NULL WHERE state = 'waiting' AND reason IS NOT NULL AND next_send = 2 AND id = '"+lastParked(log)+"'")
						return log.count(outbox.EventDeadLettered) > aside
					}, sqltest.Deadline, 50*time.Millisecond)
					awaitCounts(t, box, outbox.Counts{Waiting: 19 * (aside + 1), SetAside: aside + 1})
				}
				q.once(t, good)
				all, _, err := deadletter.List(context.Background(), box.DeadLetters(), deadletter.Query{})
				require.NoError(t, err)
				for _, a := range all {
					assert.Contains(t, a.Cause, c.reason)
				}
				assert.NotContains(t, log.log(), "broker unavailable")
				assert.Equal(t, 1, strings.Count(log.log(), "records dead-lettered"), "each reason is logged once: %s", log.log())
			})
		})
	}
}

// lastParked returns the id of the record that was parked last, or "".
func lastParked(log *events) (id string) {
	for _, e := range log.of(outbox.EventParked) {
		id = e.Record
	}
	return id
}

// testAllRecordsRejected revokes a permission that every record needs. No record is dead-lettered,
// the log names the fix, and all records are sent once the permission is granted again.
func testAllRecordsRejected(t *testing.T, v *vhost) {
	for name, c := range map[string]struct {
		change, take, give []string
		remedy             string
	}{
		"the exchange": {[]string{"set_permissions", "-p", v.name, v.name}, []string{"^$", "^$", ".*"}, []string{".*", ".*", ".*"}, "permission to write"},
		"every key":    {[]string{"set_topic_permissions", "-p", v.name, v.name, "amq.topic"}, []string{"^$", ".*"}, []string{"^good", ".*"}, "topic permissions of user"},
	} {
		t.Run(name, func(t *testing.T) {
			stores := make([]func(), 0, 2)
			v.ctl(append(slices.Clone(c.change), c.take...)...)
			for _, kind := range []string{inSQLite, inPostgres} {
				q := v.sinkQueue(t)
				db, box, log := standard(t, newStore(t, kind))
				var ids []string
				for i := range 20 {
					ids = append(ids, fmt.Sprint(i))
					db.record(t, box, settle.Message{ID: ids[i], To: q.name, Key: []string{"", "one", "two"}[i%3], Body: []byte("x")})
				}
				start(t, &outbox.Relay{Box: box, Publisher: &rabbit.Publisher{Broker: v.publishing, Exchange: "amq.topic"}})
				require.Eventually(t, func() bool { return log.count(outbox.EventHeld) >= 5 }, sqltest.Deadline, 5*time.Millisecond)
				assert.Contains(t, log.log(), c.remedy)
				awaitCounts(t, box, outbox.Counts{Waiting: 20})
				stores = append(stores, func() {
					q.await(t, ids)
					q.once(t, ids)
					assert.Empty(t, log.of(outbox.EventDeadLettered))
					assert.LessOrEqual(t, strings.Count(log.log(), "\n"), 3, log.log())
				})
			}
			v.ctl(append(slices.Clone(c.change), c.give...)...)
			for _, cured := range stores {
				cured()
			}
		})
	}
}

// The backlog is larger than the number of records that the relay claims at a time.
func TestRelay_SendsPastBacklogOfFailingRecords(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, answer := range map[string]error{
		"refused": settle.Permanent(&settle.RefusedError{Reason: "a right"}), "unroutable": settle.ErrUnroutable, "full": errors.New("nack"),
		"settings": &settle.ConfigError{Source: "x", Reason: "no topic"}, "blocked": settle.ErrBlocked, "late": context.DeadlineExceeded,
	} {
		t.Run(name, func(t *testing.T) {
			eachStore(t, func(t *testing.T, s store) {
				db, box, _ := standard(t, s)
				for i := range 30 {
					db.record(t, box, settle.Message{To: "bad", Key: fmt.Sprint(i % 40), Body: []byte("bad")})
				}
				db.record(t, box, texts(5, "good")...)
				p := &fakePublisher{answer: func(m settle.Message) error {
					if m.To == "bad" {
						return answer
					}
					return nil
				}}
				start(t, &outbox.Relay{Box: box, Publisher: p, Batch: 5, MaxBackoff: 100 * time.Millisecond})
				assert.ElementsMatch(t, []string{"good0", "good1", "good2", "good3", "good4"}, bodies(p.await(t, 5))[:5])
			})
		})
	}
}
