package rabbit

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
)

// A source that must republish messages fails at startup if the user lacks the write permission,
// and the error names that permission. A source that makes no copies starts without it.
func TestOpen_NeedsWritePermission(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		a := newAccount(t, serverOf(t))
		ch := rawChannel(t, a.guest())
		for _, q := range []string{"q", "dead", "q.retry"} {
			_, err := ch.QueueDeclare(q, true, false, false, false, sideArguments("q", q, nil))
			require.NoError(t, err)
		}
		a.setPermissions(".*", "^q$", ".*")
		b, _ := testBroker(t, a.url, nil)
		for name, c := range map[string]struct {
			source  settle.Source
			options settle.Options
			setting string
		}{
			"dead letters": {&ClassicQueue{Broker: b, Queue: "q"}, settle.Options{DeadLetter: "dead"}, "DeadLetter"},
			"counts":       {&ClassicQueue{Broker: b, Queue: "q"}, settle.Options{MaxAttempts: 3, DeadLetter: settle.NoDeadLetter}, "MaxAttempts"},
			"waits":        {&ClassicQueue{Broker: b, Queue: "q", Delay: WaitQueue{}}, settle.Options{}, "Delay"},
			"a quorum queue": {
				&QuorumQueue{Broker: b, Queue: "quorum", DeclareTopology: true}, settle.Options{MaxAttempts: 3, DeadLetter: "dead"}, "DeadLetter",
			},
		} {
			t.Run(name, func(t *testing.T) {
				config := startError(t, c.source, c.options)
				assert.Equal(t, c.setting, config.Setting)
				assert.Contains(t, config.Fix, fmt.Sprintf("grant user %q permission to write to \"amq.default\"", a.user))
			})
		}
		s := serve(t, &ClassicQueue{Broker: b, Queue: "q"}, settle.Options{}, acks)
		s.opened(1)
		publishTo(t, ch, "q", amqp.Publishing{})
		s.awaitSettled(1)
		s.stop()
	})
}

// A stream is rejected, because acks do not remove messages from it. If the user's permissions hide
// the queue type, the first delivery reveals it and is not passed to the handler.
func TestOpen_RejectsStream(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		a := newAccount(t, serverOf(t))
		ch := rawChannel(t, a.guest())
		_, err := ch.QueueDeclare("s", true, false, false, false, amqp.Table{"x-queue-type": "stream"})
		require.NoError(t, err)
		b, _ := testBroker(t, a.url, nil)
		for _, source := range []settle.Source{&ClassicQueue{Broker: b, Queue: "s"}, &QuorumQueue{Broker: b, Queue: "s"}, &ClassicQueue{Broker: b, Queue: "s", DeclareTopology: true}} {
			config := startError(t, source, settle.Options{})
			assert.Contains(t, config.Error(), "stream")
		}

		a.setPermissions("^$", ".*", ".*")
		b, _ = testBroker(t, a.url, nil)
		_, err = ch.QueueDeclare("other", true, false, false, false, nil)
		require.NoError(t, err)
		other := serve(t, &ClassicQueue{Broker: b, Queue: "other"}, settle.Options{}, acks)
		other.opened(1)
		s := serve(t, &ClassicQueue{Broker: b, Queue: "s"}, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			assert.Equal(t, "of the queue", d.ID)
			return settle.Ack()
		})
		s.opened(1)
		publishTo(t, ch, "s", amqp.Publishing{})
		eventually(t, func() bool { return s.noticed(settle.NoticeFailed) > 1 }, "the stream is rejected, and the source keeps retrying")
		assert.ErrorContains(t, s.notice(settle.NoticeFailed).Err, "stream")

		// Consuming resumes once the stream is replaced by a queue.
		_, err = ch.QueueDelete("s", false, false, false)
		require.NoError(t, err)
		_, err = ch.QueueDeclare("s", true, false, false, false, nil)
		require.NoError(t, err)
		publishTo(t, rawChannel(t, a.guest()), "s", amqp.Publishing{MessageId: "of the queue"}) // on 3.10, an old channel may still treat the queue as the stream
		s.awaitSettled(1)
		s.stop()
		assert.Zero(t, other.noticed(settle.NoticeLost), "the other subscription keeps its session")
	})
}

// An x-stream-offset header on a message does not make a queue count as a stream, even if a single
// active consumer prevents probing the queue.
func TestStreamHeader_IgnoredOnQueue(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		a := newAccount(t, serverOf(t))
		ch := rawChannel(t, a.guest())
		_, err := ch.QueueDeclare("q", true, false, false, false, amqp.Table{"x-queue-type": "quorum", "x-single-active-consumer": true})
		require.NoError(t, err)
		a.setPermissions("^$", ".*", ".*")
		b, _ := testBroker(t, a.url, nil)
		s := serve(t, &QuorumQueue{Broker: b, Queue: "q"}, settle.Options{}, acks)
		s.opened(1)
		publishTo(t, ch, "q", amqp.Publishing{Headers: amqp.Table{"x-stream-offset": int64(1)}}, amqp.Publishing{})
		s.awaitSettled(2)
		s.stop()
		assert.Zero(t, s.noticed(settle.NoticeLost))
	})
}

// An auto-delete or non-durable queue is consumed, with a warning.
func TestOpen_WarnsOfTransientQueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit310) // newer servers may not allow non-durable queues
	b, _ := testBroker(t, url, nil)
	for says, c := range map[string]struct{ durable, autoDelete bool }{"auto-delete": {true, true}, "not durable": {false, false}} {
		queue := unique(t, url, "q")
		ch := rawChannel(t, url)
		_, err := ch.QueueDeclare(queue, c.durable, c.autoDelete, false, false, nil)
		require.NoError(t, err)
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, acks)
		s.opened(1)
		s.stop()
		assert.ErrorContains(t, s.notice(settle.NoticeWeakened).Err, says)
	}
}

// A source of the wrong queue type warns at startup. If the user's permissions hide the type, it
// warns at the first delivery that reveals it. Attempts are counted according to the real type.
func TestOpen_WarnsOfWrongQueueType(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		a := newAccount(t, serverOf(t))
		ch := rawChannel(t, a.guest())
		for name, configure := range map[string]string{"told at the start": ".*", "shown by a delivery": "^$"} {
			t.Run(name, func(t *testing.T) {
				a.setPermissions(configure, ".*", ".*")
				for kind, source := range map[string]func(*Broker) settle.Source{
					"quorum":  func(b *Broker) settle.Source { return &ClassicQueue{Broker: b, Queue: "quorum"} },
					"classic": func(b *Broker) settle.Source { return &QuorumQueue{Broker: b, Queue: "classic"} },
				} {
					_, err := ch.QueueDeclare(kind, true, false, false, false, amqp.Table{"x-queue-type": kind})
					require.NoError(t, err)
					b, _ := testBroker(t, a.url, nil)
					var seen callLog
					s := serve(t, source(b), settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
						if seen.next(d) == 4 {
							return settle.Ack()
						}
						return settle.Retry(errFault)
					})
					s.opened(1)
					if configure == ".*" {
						assert.ErrorContains(t, s.notice(settle.NoticeWeakened).Err, "this is a "+kind+" queue")
					}
					publishTo(t, ch, kind, amqp.Publishing{})
					s.awaitSettled(4)
					s.stop()
					assert.Contains(t, s.log.String(), "this is a "+kind+" queue")
					want := []int{1, 2, 3, 4}
					if kind == "classic" {
						want = []int{1, 1, 1, 1}
					}
					assert.Equal(t, want, seen.attempts())
				}
			})
		}
	})
}

// If a queue is recreated with another type while it is consumed, the new session warns about it.
func TestReopen_WarnsOfChangedQueueType(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue, ch := rawQueue(t, url, nil)
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, acks)
		s.opened(1)
		require.Zero(t, s.noticed(settle.NoticeWeakened))
		_, err := ch.QueueDelete(queue, false, false, false)
		require.NoError(t, err)
		_, err = ch.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
		require.NoError(t, err)
		s.opened(2)
		eventually(t, func() bool { return s.noticed(settle.NoticeWeakened) > 0 }, "the new type is reported")
		assert.ErrorContains(t, s.notice(settle.NoticeWeakened).Err, "this is a quorum queue")
		s.stop()
	})
}

// probeQueue reads a queue's arguments from the errors of declarations that can never succeed.
func TestProbeQueue_ReadsArguments(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		for name, c := range map[string]struct {
			args amqp.Table
			want queueInfo
		}{
			"no arguments": {nil, queueInfo{kind: "classic"}},
			"classic":      {amqp.Table{"x-queue-type": "classic", "x-max-priority": int32(4), "x-message-ttl": int32(600000)}, queueInfo{kind: "classic", ttl: true}},
			"stream":       {amqp.Table{"x-queue-type": "stream", "x-max-age": "1D"}, queueInfo{kind: "stream"}},
			"quorum":       {amqp.Table{"x-queue-type": "quorum"}, queueInfo{kind: "quorum", limitKnown: true, limit: noLimit}},
			"no route":     {amqp.Table{"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once"}, queueInfo{kind: "quorum", limitKnown: true, limit: noLimit}},
			"quorum with all": {amqp.Table{
				"x-queue-type": "quorum", "x-delivery-limit": int64(7), "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "d",
				"x-dead-letter-strategy": "at-least-once", "x-single-active-consumer": true, "x-overflow": "reject-publish", "x-max-length": int64(4), "x-expires": int32(600000),
			}, queueInfo{
				kind: "quorum", deadLetter: &DeadLetterRoute{Key: "d", AtLeastOnce: true}, limitKnown: true, limit: 7,
				singleActive: true, expires: true, lengthLimit: "x-max-length", overflow: "reject-publish",
			}},
		} {
			t.Run(name, func(t *testing.T) {
				ch := rawChannel(t, url)
				queue := newName()
				remove(t, url, queue)
				_, err := ch.QueueDeclare(queue, true, false, false, false, c.args)
				require.NoError(t, err)
				at := b.declarer(b.consuming)
				defer at.close()
				got, err := at.probeQueue(within(t), queue)
				require.NoError(t, err)
				assert.Equal(t, c.want, got)
				absent, err := at.probeQueue(within(t), queue+".absent")
				require.NoError(t, err)
				assert.Empty(t, absent)
				assert.True(t, isCode(at.hasQueue(within(t), "", queue+".absent"), amqp.NotFound), "probing does not create the queue")
			})
		}
	})
}

// The header that reveals a quorum queue depends on the version: x-acquired-count from 4.3 on, and
// x-delivery-count before.
func TestInferQueueType_ByServerVersion(t *testing.T) {
	for _, c := range []struct {
		server  version
		headers amqp.Table
		quorum  bool
	}{
		{version{3, 10, 0}, amqp.Table{deliveryCountHeader: int64(1)}, true},
		{version{4, 1, 0}, amqp.Table{deliveryCountHeader: int64(1)}, true},
		{version{4, 3, 0}, amqp.Table{deliveryCountHeader: int64(1), acquiredCountHeader: int64(1)}, true},
		{version{4, 3, 0}, amqp.Table{deliveryCountHeader: int64(1)}, false}, // the publisher set this header
		{version{4, 1, 0}, nil, false},
	} {
		s := &consumer{settings: &settings{state: new(sourceState)}, ch: &channel{server: c.server}, notify: func(settle.Notice) {}}
		s.policy.quorum = new(atomic.Bool)
		s.policy.quorum.Store(!c.quorum)
		s.inferQueueType(&amqp.Delivery{Headers: c.headers})
		assert.Equal(t, c.quorum, s.policy.quorum.Load(), "%v: %v", c.server, c.headers)
	}
}

func TestOpen_RejectsTimeoutAboveConsumerTimeout(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b := newBroker(t, url)
	plain, _ := rawQueue(t, url, quorumArgs())
	classic, _ := rawQueue(t, url, nil)
	withTimeout := func(d time.Duration) string {
		queue, _ := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", limitArgument: int64(5), timeoutArgument: d.Milliseconds()})
		return queue
	}
	short := Queue{Arguments: map[string]any{timeoutArgument: time.Minute.Milliseconds()}}
	for name, c := range map[string]struct {
		source  settle.Source
		timeout time.Duration
		fix     string // empty if it starts
	}{
		"default":         {&QuorumQueue{Broker: b, Queue: plain}, time.Hour, "ConsumerTimeout"},
		"lowered":         {&QuorumQueue{Broker: b, Queue: plain, ConsumerTimeout: time.Minute}, 2 * time.Minute, "ConsumerTimeout"},
		"in Settings":     {&QuorumQueue{Broker: b, Queue: unique(t, url, "own"), DeclareTopology: true, Settings: short}, 2 * time.Minute, timeoutArgument},
		"of the queue":    {&QuorumQueue{Broker: b, Queue: withTimeout(time.Minute)}, 2 * time.Minute, timeoutArgument},
		"equal":           {&QuorumQueue{Broker: b, Queue: plain}, defaultConsumerTimeout, ""},
		"raised":          {&QuorumQueue{Broker: b, Queue: plain, ConsumerTimeout: 2 * time.Hour}, time.Hour, ""},
		"raised by queue": {&QuorumQueue{Broker: b, Queue: withTimeout(2 * time.Hour)}, time.Hour, ""},
		"none on classic": {&ClassicQueue{Broker: b, Queue: classic}, time.Hour, ""},
	} {
		t.Run(name, func(t *testing.T) {
			r := registration(0, "")
			r.Timeout = c.timeout
			session, err := c.source.Open(within(t), r)
			if c.fix == "" {
				require.NoError(t, err)
				require.NoError(t, session.Close(within(t)))
				return
			}
			var config *settle.ConfigError
			require.ErrorAs(t, err, &config)
			assert.Equal(t, "Timeout", config.Setting)
			assert.Contains(t, config.Fix, c.fix)
		})
	}
}

func TestOpen_RejectsJobTimeoutAboveConsumerTimeout(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, _ := rawQueue(t, url, quorumArgs())
	var router job.Router
	job.Define[int]("report", job.Timeout(time.Hour)).Handle(&router, func(context.Context, int, *settle.Delivery) settle.Outcome { return settle.Ack() })
	s := serve(t, &QuorumQueue{Broker: newBroker(t, url), Queue: queue}, settle.Options{Timeout: time.Minute}, router.Handler())
	var config *settle.ConfigError
	require.ErrorAs(t, s.result(), &config)
	assert.Equal(t, "job.Timeout", config.Setting)
}

func TestOpen_RejectsSingleActiveConsumerThatTheQueueLacks(t *testing.T) {
	onEachServer(t, func(t *testing.T, url string) {
		b := newBroker(t, url)
		single := Queue{SingleActiveConsumer: true}
		for _, kind := range []string{"classic", "quorum"} {
			queue, _ := rawQueue(t, url, amqp.Table{"x-queue-type": kind})
			for _, source := range []settle.Source{
				&QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true, UseExisting: true, Settings: single},
				&QuorumQueue{Broker: b, Queue: queue, Settings: single},
				&ClassicQueue{Broker: b, Queue: queue, Settings: single},
			} {
				assert.Equal(t, "Settings.SingleActiveConsumer", startError(t, source, settle.Options{}).Setting)
			}
		}
	}, services.Rabbit, services.Rabbit310)
}
