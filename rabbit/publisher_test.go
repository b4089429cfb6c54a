package rabbit

import (
	"context"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// A message arrives with the body, properties and headers that it was published with.
func TestPublish(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		queue, raw := rawQueue(t, server, amqp.Table{"x-max-priority": 5})
		b, _ := testBroker(t, server, nil)
		before := time.Now().Truncate(time.Second)
		p := &Publisher{Broker: b, RoutingKey: queue, ContentType: "text/plain"}
		require.NoError(t, p.Publish(within(t)), "nothing to publish is no error")
		require.NoError(t, p.Publish(within(t), settle.Message{
			ID: "id-1", Key: "customer-7", Body: []byte("hello"), Priority: 3,
			Headers: settle.Headers{"text": "t", "int": math.MaxInt32 + 1, "bytes": []byte{1, 2}, "list": []string{"a", "b"}, "nested": map[string]any{"n": uint(7)}, "nil": nil, "flag": true, "float": 1.5},
		}))
		require.NoError(t, (&Publisher{Broker: b, Transient: true, DropUnroutable: true}).Publish(within(t), settle.Message{To: queue}))

		got := drain(t, raw, queue, 2)
		d := got[0]
		assert.Equal(t, "id-1", d.MessageId)
		assert.Equal(t, []byte("hello"), d.Body)
		assert.Equal(t, "text/plain", d.ContentType)
		assert.EqualValues(t, 3, d.Priority)
		assert.EqualValues(t, amqp.Persistent, d.DeliveryMode, "persistent by default")
		assert.False(t, d.Timestamp.Before(before))
		require.Contains(t, d.Headers, returnHeader, "mandatory by default")
		delete(d.Headers, returnHeader)
		assert.Equal(t, amqp.Table{
			"text": "t", "int": int64(math.MaxInt32 + 1), "bytes": []byte{1, 2}, "list": []any{"a", "b"}, "nested": amqp.Table{"n": int64(7)}, "nil": nil, "flag": true, "float": 1.5,
			keyHeader: "customer-7",
		}, d.Headers)
		assert.EqualValues(t, amqp.Transient, got[1].DeliveryMode)
		assert.Empty(t, got[1].Headers)
	})
}

// The delayed-message plugin returns mandatory messages even though it delivers them later, so a
// message with a positive x-delay is not mandatory. The plugin is not installed. An exchange
// without bindings stands in for it, and returns messages in the same way.
func TestPublish_XDelayIsNotMandatory(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	exchange := unique(t, url, "later")
	require.NoError(t, b.Declare(within(t), Topology{Exchanges: []Exchange{{Name: exchange, Kind: Direct}}}))
	p := &Publisher{Broker: b, Exchange: exchange}
	for delay, waits := range map[any]bool{60_000: true, int64(1): true, uint8(1): true, 0: false, -60_000: false /* set by the plugin after the delay */, "x": false, nil: false} {
		err := p.Publish(within(t), settle.Message{To: "orders", Headers: settle.Headers{delayHeader: delay}})
		if waits {
			assert.NoError(t, err, "%v", delay)
		} else {
			assert.ErrorIs(t, err, settle.ErrUnroutable, "%v", delay)
		}
	}
	nowhere := &Publisher{Broker: b}
	assert.ErrorIs(t, nowhere.Publish(within(t), settle.Message{To: "settle-test-nowhere", Headers: settle.Headers{delayHeader: 60_000}}), settle.ErrUnroutable, "the default exchange does not delay messages")
}

// An invalid message fails permanently with an error that names the problem. The rest of the batch
// is published.
func TestPublish_RejectsInvalid(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	queue, raw := rawQueue(t, server, nil)
	b, _ := testBroker(t, server, nil)
	p := &Publisher{Broker: b}
	good := settle.Message{To: queue, Body: []byte("good")}
	require.NoError(t, p.Publish(within(t), good))
	conn, _ := b.publishing.conns.current()

	long := strings.Repeat("x", 256)
	for _, c := range []struct {
		name string
		bad  settle.Message
		says string
	}{
		{"no destination", settle.Message{}, "no destination"},
		{"a delay", settle.Message{To: queue, Delay: time.Second}, "1s"},
		{"negative priority", settle.Message{To: queue, Priority: -1}, "priority -1"},
		{"priority too high", settle.Message{To: queue, Priority: 256}, "priority 256"},
		{"a unique key", settle.Message{To: queue, Unique: settle.Unique{Key: "k"}}, "cannot deduplicate"},
		{"long routing key", settle.Message{To: long}, "routing key too long: 256 bytes"},
		{"long id", settle.Message{To: queue, ID: long}, "message id too long: 256 bytes"},
		{"long header name", settle.Message{To: queue, Headers: settle.Headers{long: 1}}, "name too long: 256 bytes"},
		{"long nested header name", settle.Message{To: queue, Headers: settle.Headers{"h": map[string]any{long: 1}}}, `header "h"`},
		{"a header of a type that AMQP lacks", settle.Message{To: queue, Headers: settle.Headers{"h": time.Second}}, `header "h": unsupported type time.Duration`},
		{"a channel in a list", settle.Message{To: queue, Headers: settle.Headers{"h": []any{make(chan int)}}}, `header "h": unsupported type chan int`},
		{"an unsigned number too large", settle.Message{To: queue, Headers: settle.Headers{"h": uint64(math.MaxUint64)}}, `header "h": 18446744073709551615`},
		{"CC that is no list", settle.Message{To: queue, Headers: settle.Headers{"CC": "other"}}, `header "CC": must be a list`},
		{"BCC of nothing", settle.Message{To: queue, Headers: settle.Headers{"BCC": nil}}, `header "BCC": must be a list`},
		{"headers over frame_max", settle.Message{To: queue, Headers: settle.Headers{"small": 1, "huge": strings.Repeat("x", 200_000)}}, `the largest is "huge"`},
		{"a body over the server's limit", settle.Message{To: queue, Body: make([]byte, 20<<20)}, "20971520 bytes, the limit is 16777216"},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := p.Publish(within(t), good, c.bad, good)
			var failed *settle.PublishError
			require.ErrorAs(t, err, &failed)
			require.Len(t, failed.Failed, 1, "the other messages are confirmed")
			assert.Equal(t, 1, failed.Failed[0].Index)
			assert.Equal(t, 3, failed.Total)
			assert.ErrorContains(t, failed.Failed[0].Err, c.says)
			assert.True(t, settle.IsPermanent(failed.Failed[0].Err))
			drain(t, raw, queue, 2)
		})
	}
	now, _ := b.publishing.conns.current()
	assert.Same(t, conn, now, "the connection stays open")
}

// Headers that fill a frame exactly are sent, and larger ones fail locally. The server tolerates 8
// extra bytes, and beyond that closes the whole connection.
func TestHeadersFillTheFrame(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		queue, _ := rawQueue(t, server, nil)
		b, _ := testBroker(t, server, nil)
		p := &Publisher{Broker: b, RoutingKey: queue, DropUnroutable: true}
		require.NoError(t, p.Publish(within(t), settle.Message{}))
		conn, _ := b.publishing.conns.current()

		fits := 0
		for low, high := 1000, conn.frameMax; low <= high; {
			fits = (low + high) / 2
			o, err := p.encode(&settle.Message{Headers: settle.Headers{"h": strings.Repeat("x", fits)}}, time.Now())
			require.NoError(t, err)
			if checkFrames(&o, conn.frameMax) == nil {
				low = fits + 1
			} else {
				high = fits - 1
			}
		}
		for n := fits - 2; n <= fits+2; n++ {
			err := p.Publish(within(t), settle.Message{Headers: settle.Headers{"h": strings.Repeat("x", n)}})
			assert.Equal(t, err != nil, settle.IsPermanent(err), "%d: the message must be sent or fail locally, never be rejected by the server: %v", n, err)
		}
		now, _ := b.publishing.conns.current()
		assert.Same(t, conn, now, "the connection stays open")
	})
}

// Before 4.0, a server with default settings accepts bodies of up to 128 MiB.
func TestLargeBody(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	server := services.URL(t, services.Rabbit310)
	queue, raw := rawQueue(t, server, nil)
	b, _ := testBroker(t, server, nil)
	body := make([]byte, 20<<20)
	body[0] = 1
	body[len(body)-1] = 2
	require.NoError(t, (&Publisher{Broker: b, RoutingKey: queue}).Publish(within(t), settle.Message{Body: body}))
	assert.True(t, string(body) == string(drain(t, raw, queue, 1)[0].Body), "the body arrives unchanged")
}

// If MaxBody exceeds the server's limit, the server closes the channel. The error has the server's
// reason, and other publishers and later messages are unaffected.
func TestPublish_BodyOverServerLimit(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	queue, raw := rawQueue(t, server, nil)
	b, _ := testBroker(t, server, nil)
	p := &Publisher{Broker: b, RoutingKey: queue, MaxBody: 100 << 20}
	other := &Publisher{Broker: b, RoutingKey: queue}
	require.NoError(t, other.Publish(within(t), settle.Message{}))

	err := p.Publish(within(t), settle.Message{Body: make([]byte, 17<<20)})
	require.ErrorContains(t, err, "larger than configured max size 16777216")
	require.NoError(t, other.Publish(within(t), settle.Message{}))
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	drain(t, raw, queue, 3)
}

// With concurrent publishers, exactly the unroutable messages fail with ErrUnroutable.
func TestUnroutable(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		queue, raw := rawQueue(t, server, nil)
		b, _ := testBroker(t, server, nil)
		p := &Publisher{Broker: b}
		const callers, calls, each = 8, 10, 20
		var publishing sync.WaitGroup
		for c := range callers {
			publishing.Go(func() {
				for range calls {
					msgs := make([]settle.Message, each)
					for i := range msgs {
						// All messages have the same ID, so returns cannot be matched by ID.
						msgs[i] = settle.Message{ID: "same", To: queue}
						if (i+c)%3 == 0 {
							msgs[i].To = "settle-test-nowhere"
						}
					}
					errs := settle.PublishErrors(p.Publish(within(t), msgs...), each)
					for i, err := range errs {
						if (i+c)%3 == 0 {
							assert.ErrorIs(t, err, settle.ErrUnroutable)
							assert.True(t, settle.IsPermanent(err))
						} else {
							assert.NoError(t, err)
						}
					}
				}
			})
		}
		publishing.Wait()
		routed := 0
		for c := range callers {
			for i := range each {
				if (i+c)%3 != 0 {
					routed += calls
				}
			}
		}
		assert.Equal(t, routed, ready(t, raw, queue))
		ch, _ := p.sender.channels.current()
		assert.Empty(t, ch.returned, "every return was matched to a message")
		require.NoError(t, (&Publisher{Broker: b, RoutingKey: "settle-test-nowhere", DropUnroutable: true}).Publish(within(t), settle.Message{}))

		// More returns than the window holds.
		narrow := &Publisher{Broker: b, RoutingKey: "settle-test-nowhere", Window: 2}
		for _, err := range settle.PublishErrors(narrow.Publish(within(t), make([]settle.Message, 1000)...), 1000) {
			require.ErrorIs(t, err, settle.ErrUnroutable)
		}
	})
}

// An unroutable copy from a source is not a permanent failure, because the queue may be recreated.
func TestUnroutableCopy(t *testing.T) {
	t.Parallel()
	b, _ := testBroker(t, services.URL(t, services.Rabbit), nil)
	for name, publish := range map[string]func(context.Context, []outgoing) []error{"broker": (&settings{broker: b, state: new(sourceState)}).publisher().publish, "publisher": (&Publisher{Broker: b}).publish} {
		errs := publish(within(t), []outgoing{{key: "settle-test-nowhere", mandatory: true}, {key: "settle-test-nowhere"}})
		require.Len(t, errs, 2, name)
		require.ErrorIs(t, errs[0], settle.ErrUnroutable, name)
		assert.False(t, settle.IsPermanent(errs[0]), name)
		assert.NoError(t, errs[1], name)
	}
}

// Copies fail immediately when the server is down, because the source retries them itself.
func TestCopiesDoNotWait(t *testing.T) {
	t.Parallel()
	b, _ := testBroker(t, "amqp://"+unusedAddr(t), nil)
	ctx := within(t)
	errs := newSender(b, defaultWindow).publish(ctx, make([]outgoing, 3), fromSource)
	require.Len(t, errs, 3)
	for _, err := range errs {
		require.ErrorContains(t, err, "cannot connect")
	}
	require.NoError(t, ctx.Err())
}

// A full queue nacks messages. A nack is retryable and is not ErrUnroutable.
func TestPublish_FullQueueNacks(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		queue, raw := rawQueue(t, server, amqp.Table{"x-max-length": 3, "x-overflow": "reject-publish"})
		b, _ := testBroker(t, server, nil)
		p := &Publisher{Broker: b, RoutingKey: queue}
		const total = 50
		errs := settle.PublishErrors(p.Publish(within(t), make([]settle.Message, total)...), total)
		safe := 0
		for _, err := range errs {
			if err == nil {
				safe++
				continue
			}
			assert.ErrorContains(t, err, "nack")
			assert.NotErrorIs(t, err, settle.ErrUnroutable)
			assert.False(t, settle.IsPermanent(err), "the queue may have capacity later")
		}
		assert.Equal(t, safe, ready(t, raw, queue), "the queue has exactly the confirmed messages")
		assert.Less(t, safe, total)
	})
}

// Publishing to a missing exchange closes the channel. Every message on it fails with the reason,
// and other publishers are unaffected.
func TestMissingExchange(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		queue, _ := rawQueue(t, server, nil)
		b, _ := testBroker(t, server, nil)
		p := &Publisher{Broker: b, Exchange: "settle-test-no-exchange"}
		other := &Publisher{Broker: b, RoutingKey: queue}
		require.NoError(t, other.Publish(within(t), settle.Message{}))
		for range 3 {
			errs := settle.PublishErrors(p.Publish(within(t), make([]settle.Message, 20)...), 20)
			for _, err := range errs {
				require.ErrorContains(t, err, "no exchange 'settle-test-no-exchange'")
				var config *settle.ConfigError
				require.ErrorAs(t, err, &config)
				require.Equal(t, "Exchange", config.Setting)
			}
			require.NoError(t, other.Publish(within(t), settle.Message{}))
		}
	})
}

func TestPublish_RoutesToCC(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	queue, raw := rawQueue(t, server, nil)
	b, _ := testBroker(t, server, nil)
	require.NoError(t, (&Publisher{Broker: b}).Publish(within(t), settle.Message{To: "settle-test-nowhere", Headers: settle.Headers{"CC": []string{queue}}}))
	drain(t, raw, queue, 1)
}

func TestPublisherSettings(t *testing.T) {
	t.Parallel()
	b, _ := testBroker(t, "amqp://"+unusedAddr(t), nil)
	for setting, p := range map[string]*Publisher{
		"Broker":  {},
		"Window":  {Broker: b, Window: -1},
		"MaxBody": {Broker: b, MaxBody: -1},
	} {
		for range 2 {
			var config *settle.ConfigError
			require.ErrorAs(t, p.Publish(within(t), settle.Message{To: "q"}), &config)
			assert.Equal(t, setting, config.Setting)
			require.ErrorAs(t, p.publish(within(t), []outgoing{{}})[0], &config)
		}
	}
}

// An alternate exchange that routes every key prevents returns. A publisher that relies on returns
// logs one warning.
func TestPublish_WarnsOfAlternate(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	b, log := testBroker(t, server, nil)
	exchange := unique(t, server, "x")
	alternate := unique(t, server, "alternate")
	queue := unique(t, server, "q")
	require.NoError(t, b.Declare(within(t), Topology{
		Exchanges: []Exchange{{Name: exchange, Kind: Direct, Alternate: alternate}, {Name: alternate, Kind: Fanout}},
		Queues:    []Queue{{Name: queue}},
		Bindings:  []Binding{{Exchange: alternate, Queue: queue}},
	}))
	require.NoError(t, (&Publisher{Broker: b, Exchange: exchange, DropUnroutable: true}).Publish(within(t), settle.Message{To: "k"}))
	assert.NotContains(t, log.String(), "alternate")
	p := &Publisher{Broker: b, Exchange: exchange}
	require.NoError(t, p.Publish(within(t), settle.Message{To: "k"}))
	require.NoError(t, p.Publish(within(t), settle.Message{To: "k"}))
	assert.Equal(t, 1, strings.Count(log.String(), "alternate exchange"), "once")
	drain(t, rawChannel(t, server), queue, 3)
}

// Declare warns if an alternate exchange does not route every key. The other keys are returned as
// unroutable, and the log does not suggest DropUnroutable.
func TestAlternate_RoutesSomeKeys(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	for name, c := range map[string]struct {
		kind, key string
		all       bool
	}{
		"direct":              {Direct, "other", false},
		"topic":               {Topic, "other.*", false},
		"topic, by all words": {Topic, "#", true},
		"fanout":              {Fanout, "", true},
	} {
		t.Run(name, func(t *testing.T) {
			b, log := testBroker(t, server, nil)
			exchange := unique(t, server, "x")
			alternate := unique(t, server, "alternate")
			queue := unique(t, server, "q")
			require.NoError(t, b.Declare(within(t), Topology{
				Exchanges: []Exchange{{Name: exchange, Kind: Direct, Alternate: alternate}, {Name: alternate, Kind: c.kind}},
				Queues:    []Queue{{Name: queue}},
				Bindings:  []Binding{{Exchange: alternate, Queue: queue, Key: c.key}},
			}))
			assert.Equal(t, !c.all, strings.Contains(log.String(), "does not route every key"))
			err := (&Publisher{Broker: b, Exchange: exchange}).Publish(within(t), settle.Message{To: "k"})
			if c.all {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, settle.ErrUnroutable)
			assert.NotContains(t, log.String(), "DropUnroutable")
		})
	}
}

// The bindings of an alternate exchange from another Declare call are unknown, so nothing is logged
// about it.
func TestAlternate_DeclaredElsewhere(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	b, log := testBroker(t, server, nil)
	exchange := unique(t, server, "x")
	alternate := unique(t, server, "alternate")
	queue := unique(t, server, "q")
	require.NoError(t, b.Declare(within(t), Topology{
		Exchanges: []Exchange{{Name: alternate, Kind: Direct}}, Queues: []Queue{{Name: queue}}, Bindings: []Binding{{Exchange: alternate, Queue: queue, Key: "other"}},
	}))
	require.NoError(t, b.Declare(within(t), Topology{Exchanges: []Exchange{{Name: exchange, Kind: Direct, Alternate: alternate}}}))
	require.ErrorIs(t, (&Publisher{Broker: b, Exchange: exchange}).Publish(within(t), settle.Message{To: "k"}), settle.ErrUnroutable)
	assert.NotContains(t, log.String(), "alternate exchange")
}

// A handler publishes a new message with the headers that it received. The new message starts at
// attempt 1 and does not inherit the routing key.
func TestHeadersCanBePassedOn(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for name, header := range map[string]string{"the usual header": "", "a header of its own": "attempts"} {
		t.Run(name, func(t *testing.T) {
			b, _ := testBroker(t, url, nil)
			queue := unique(t, url, "q")
			dead := unique(t, url, "dead")
			key := queue + ".new"
			source := &ClassicQueue{
				Broker: b, Queue: queue, DeclareTopology: true, CountHeader: header,
				Bindings: []Binding{{Exchange: "amq.direct", Key: key}},
			}
			next := &Publisher{Broker: b, RoutingKey: queue}
			var first, second callLog
			s := serve(t, source, settle.Options{MaxAttempts: 3, DeadLetter: dead}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				if string(d.Body) == "second" {
					second.next(d)
					return settle.Retry(errFault)
				}
				if first.next(d) < 3 {
					return settle.Retry(errFault)
				}
				if err := next.Publish(ctx, settle.Message{Body: []byte("second"), Headers: d.Headers}); err != nil {
					return settle.DeadLetter(err)
				}
				return settle.Ack()
			})
			s.opened(1)
			require.NoError(t, (&Publisher{Broker: b, Exchange: "amq.direct"}).Publish(within(t), settle.Message{To: key, Body: []byte("first"), Headers: settle.Headers{"trace": "t"}}))
			ch := rawChannel(t, url)
			eventually(t, func() bool { return ready(t, ch, dead) == 1 }, "the second message is dead-lettered")
			s.stop()
			assert.Equal(t, []int{1, 2, 3}, first.attempts())
			assert.Equal(t, key, first.deliveries()[2].Key)
			assert.Equal(t, []int{1, 2, 3}, second.attempts())
			for _, d := range second.deliveries() {
				assert.Equal(t, queue, d.Key)
				assert.Equal(t, "t", d.Headers.Get("trace"))
			}
		})
	}
}
