package kafka

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

func deliveryOf(r *kgo.Record) *settle.Delivery {
	d := new(settle.Delivery)
	readRecord(d, r)
	return d
}

func valuesOf(records []*kgo.Record) (values []string) {
	for _, r := range records {
		values = append(values, string(r.Value))
	}
	return values
}

// noise returns bytes that do not compress.
func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b)
	return b
}

func TestPublisher_CarriesEveryField(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	topic := c.topic(1)
	var seen settle.Place
	var server settle.Server
	p := &Publisher{Topic: topic, Broker: c.broker(func(config *Config) {
		config.Middleware = []settle.PublishMiddleware{func(next settle.PublishFunc) settle.PublishFunc {
			return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
				seen = to
				server = settle.ServerFrom(ctx)
				msgs[0].ReplyTo = "replies"
				return next(ctx, to, msgs)
			}
		}}
	})}
	before := time.Now().Truncate(time.Millisecond)
	require.NoError(t, p.Publish(c.ctx(), settle.Message{
		ID: "id-1", Key: "\xff\x00", Body: []byte("body"), CorrelationID: "request-9", Type: "order.created",
		ContentType: "text/plain", ContentEncoding: "identity", Expires: time.Hour,
		Headers: settle.Headers{
			"text": "a", "empty": "", "null": nil, "bytes": []byte{0xff}, "number": 7, "flag": true, "hop": []string{"x", "y", "z"},
			HeaderFor: "another@" + topic, HeaderAttempts: "9", settle.HeaderExpires: "1",
		},
	}, settle.Message{Key: "tombstone"}, settle.Message{Body: []byte{}}))
	assert.Equal(t, settle.Place{Broker: "kafka", Queue: topic}, seen)
	assert.Equal(t, c.seeds[0], net.JoinHostPort(server.Address, strconv.Itoa(server.Port)))

	records := c.records(topic)
	require.Len(t, records, 3)
	d := deliveryOf(records[0])
	assert.Equal(t, []string{"id-1", "\xff\x00", "body", "request-9", "order.created", "text/plain", "identity", "replies"},
		[]string{d.ID, d.Key, string(d.Body), d.CorrelationID, d.Type, d.ContentType, d.ContentEncoding, d.ReplyTo})
	assert.Equal(t, settle.Headers{
		"text": "a", "empty": "", "null": nil, "bytes": "\xff", "number": "7", "flag": "true", "hop": HeaderValues{"x", "y", "z"},
	}, d.Headers)
	assert.Equal(t, "z", d.Headers.Get("hop"))
	assert.WithinRange(t, d.Published, before, time.Now())
	assert.WithinDuration(t, d.Published.Add(time.Hour), d.Expires, 2*time.Millisecond)
	assert.Empty(t, lastHeader(records[0], HeaderFor)+lastHeader(records[0], HeaderAttempts), "forwarded headers would misdirect the record")
	assert.Nil(t, records[1].Value)
	assert.Equal(t, []byte{}, records[2].Value)
	assert.Nil(t, records[2].Key)
}

func TestRecordWriter_KeepsTheRecordsOfOneCallApart(t *testing.T) {
	const n = 3000
	w := recordWriter{left: n}
	records := make([]kgo.Record, n)
	message := func(i int) settle.Message {
		return settle.Message{
			ID: fmt.Sprint("id", i), Key: fmt.Sprint(i), Body: bytes.Repeat([]byte{byte(i)}, i*i%500),
			Headers: settle.Headers{"hop": HeaderValues(slices.Repeat([]string{fmt.Sprint(i)}, 2+i%5))},
		}
	}
	for i := range records {
		m := message(i)
		require.NoError(t, w.write(&records[i], &m, "orders"))
		clear(m.Body)
	}
	for i := range records {
		records[i].Headers = append(records[i].Headers, kgo.RecordHeader{Key: HeaderFor}) // as a tracing hook does
		d := deliveryOf(&records[i])
		require.Equal(t, message(i), settle.Message{ID: d.ID, Key: d.Key, Body: d.Body, Headers: d.Headers})
	}
}

func TestPublisher_PartitionsLikeJava(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	topic := c.topic(7)
	// From BuiltInPartitioner.partitionForKey of the Java client 4.4.0.
	want := map[string]int32{"a": 5, "ab": 0, "abc": 4, "abcd": 5, "order-1": 4, "order-2": 1, "customer-48151": 6, "gr\u00fc\u00dfe": 5}
	var msgs []settle.Message
	for key := range want {
		msgs = append(msgs, settle.Message{Key: key})
	}
	require.NoError(t, (&Publisher{Broker: c.broker(), Topic: topic}).Publish(c.ctx(), msgs...))
	got := map[string]int32{}
	for _, r := range c.records(topic) {
		got[string(r.Key)] = r.Partition
	}
	assert.Equal(t, want, got)
}

func TestPublisher_FailsOnlyTheMessageAtFault(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	small := c.topic(1, "max.message.bytes=10000")
	compacted := c.topic(1, "cleanup.policy=compact")
	cases := []struct {
		settle.Message
		want string
	}{
		{settle.Message{Body: noise(6000)}, ""},
		{settle.Message{Body: noise(11000)}, "raise the topic's max.message.bytes"},
		{settle.Message{Body: noise(6000)}, ""},
		{settle.Message{To: compacted, Key: "k", Body: []byte("keyed")}, ""},
		{settle.Message{To: compacted, Body: []byte("keyless")}, "a compacted topic needs a key"},
		{settle.Message{To: uniqueName()}, "does not exist; create it"},
		{settle.Message{To: "no spaces"}, "is not a topic name"},
		{settle.Message{Delay: time.Second}, "Message.Delay (1s) is not supported"},
		{settle.Message{Priority: 1}, "Message.Priority (1) is not supported"},
		{settle.Message{Unique: settle.Unique{Key: "u"}}, "Message.Unique is not supported"},
		{settle.Message{Expires: -1}, "is negative"},
		{settle.Message{Headers: settle.Headers{"h": map[string]any{}}}, `header "h" has the unsupported type`},
		{settle.Message{Body: noise(6000)}, ""},
	}
	var msgs []settle.Message
	for _, one := range cases {
		msgs = append(msgs, one.Message)
	}
	err := (&Publisher{Broker: c.broker(), Topic: small}).Publish(c.ctx(), msgs...)
	for i, err := range settle.PublishErrors(err, len(msgs)) {
		if cases[i].want == "" {
			assert.NoError(t, err, "message %d", i)
		} else if assert.ErrorContains(t, err, cases[i].want) {
			assert.True(t, settle.IsPermanent(err), err)
			assert.NotErrorIs(t, err, settle.ErrUnconfirmed)
		}
	}
	assert.ElementsMatch(t, []string{string(msgs[0].Body), string(msgs[2].Body), string(msgs[12].Body)}, valuesOf(c.records(small)))
	assert.Equal(t, []string{"keyed"}, valuesOf(c.records(compacted)))
}

func TestPublisher_SendsLargeRecordsInOrder(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	topic := c.topic(1, "max.message.bytes=3000000")
	large := noise(2 << 20)
	err := (&Publisher{Broker: c.broker(), Topic: topic}).Publish(c.ctx(),
		settle.Message{Body: []byte("a")}, settle.Message{Body: large}, settle.Message{Body: noise(4 << 20)}, settle.Message{Body: []byte("b")})
	errs := settle.PublishErrors(err, 4)
	assert.ErrorIs(t, errs[2], kerr.MessageTooLarge)
	records := c.records(topic)
	require.Len(t, records, 3, err)
	assert.True(t, string(records[0].Value) == "a" && bytes.Equal(records[1].Value, large) && string(records[2].Value) == "b")
}

func TestPublisher_RespectsTheClientsSizeLimits(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	for _, options := range [][]kgo.Opt{
		{kgo.BrokerMaxWriteBytes(1_040_000)},
		{kgo.BrokerMaxWriteBytes(1_040_000), kgo.ProducerBatchMaxBytes(10_000)},
		{kgo.MaxBufferedBytes(1_040_000)},
	} {
		b := c.broker(func(config *Config) { config.ClientOptions = options })
		p := &Publisher{Broker: b, Topic: c.topic(1, "max.message.bytes=3000000")}
		require.NoError(t, p.Publish(c.ctx(), settle.Message{Body: noise(950_000)}, settle.Message{Body: noise(20_000)}))
		err := settle.PublishErrors(p.Publish(c.ctx(), settle.Message{Body: noise(1_040_001)}), 1)[0]
		assert.True(t, settle.IsPermanent(err), err)
		assert.ErrorContains(t, err, "kgo.BrokerMaxWriteBytes")
		assert.Len(t, c.records(p.Topic), 2)
	}
}

func TestPublisher_ConcurrentCallsKeepTheirOrder(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	p := &Publisher{Broker: c.broker(), Topic: c.topic(3)}
	var callers sync.WaitGroup
	for key := range 8 {
		callers.Go(func() {
			for i := 0; i < 20; i += 2 {
				m := func(i int) settle.Message { return settle.Message{Key: fmt.Sprint(key), Body: fmt.Append(nil, i)} }
				assert.NoError(t, p.Publish(t.Context(), m(i), m(i+1)))
			}
		})
	}
	callers.Wait()
	next := map[string]int{}
	records := c.records(p.Topic)
	for _, r := range records {
		require.Equal(t, fmt.Sprint(next[string(r.Key)]), string(r.Value))
		next[string(r.Key)]++
	}
	assert.Len(t, records, 160)
}

// through returns the edit that makes a Broker dial address in place of every broker.
func through(address string, wrap func(net.Conn) net.Conn) func(*Config) {
	return func(config *Config) {
		config.ClientOptions = append(config.ClientOptions, kgo.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			if err != nil || wrap == nil {
				return conn, err
			}
			return wrap(conn), nil
		}))
	}
}

// lossyConn breaks after the broker has answered a produce request, as long as losses is positive.
type lossyConn struct {
	net.Conn
	losses   *atomic.Int32
	produced atomic.Bool
}

func (c *lossyConn) Write(b []byte) (int, error) {
	if len(b) > 6 && b[4] == 0 && b[5] == byte(kmsg.Produce) {
		c.produced.Store(true)
	}
	return c.Conn.Write(b)
}

func (c *lossyConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.produced.Load() && c.losses.Add(-1) >= 0 {
		_ = c.Close()
		return 0, io.ErrUnexpectedEOF
	}
	return n, err
}

func TestPublisher_ResendAfterLostConfirmationIsNoDuplicate(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	var losses atomic.Int32
	p := &Publisher{Topic: c.topic(1), Broker: c.broker(through(c.seeds[0], func(conn net.Conn) net.Conn {
		return &lossyConn{Conn: conn, losses: &losses}
	}))}
	losses.Store(2)
	require.NoError(t, p.Publish(c.ctx(), settle.Message{Body: []byte("once")}))
	assert.Negative(t, losses.Load())
	assert.Equal(t, []string{"once"}, valuesOf(c.records(p.Topic)))
}

// watchedWrites is a connection that calls see before each write.
type watchedWrites struct {
	net.Conn
	see func([]byte)
}

func (w watchedWrites) Write(p []byte) (int, error) {
	w.see(p)
	return w.Conn.Write(p)
}

func TestPublisher_ReturnsUnconfirmedWhenContextEnds(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	line := faults.Proxy(t, c.seeds[0])
	ctx, cancel := context.WithCancelCause(c.ctx())
	defer cancel(nil)
	expireOnceSent := func(conn net.Conn) net.Conn {
		return watchedWrites{conn, func(request []byte) {
			if bytes.Contains(request, []byte("maybe")) {
				cancel(context.DeadlineExceeded)
			}
		}}
	}
	p := &Publisher{Topic: c.topic(1), Broker: c.broker(through(line.Addr(), expireOnceSent))}
	require.NoError(t, p.Publish(c.ctx(), settle.Message{Body: []byte("first")}))
	line.Blackhole()
	body := []byte("maybe")
	err := p.Publish(ctx, settle.Message{Body: body})
	copy(body, "WRONG")
	assert.ErrorIs(t, err, context.DeadlineExceeded)
	assert.False(t, settle.IsPermanent(err))

	line.Restore()
	line.Sever()
	require.NoError(t, p.Publish(c.ctx(), settle.Message{Body: []byte("last")}), "another call's deadline must not fail this one")
	stored := valuesOf(c.records(p.Topic))
	assert.Contains(t, [][]string{{"first", "last"}, {"first", "maybe", "last"}}, stored)
	assert.ErrorIs(t, err, settle.ErrUnconfirmed)
}

func TestPublisher_CloseFailsPendingAndLaterCalls(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	line := faults.Proxy(t, c.seeds[0])
	buffered := make(bufferedHook, 2)
	p := &Publisher{Topic: c.topic(1), Broker: c.broker(through(line.Addr(), nil), func(config *Config) {
		config.ClientOptions = append(config.ClientOptions, kgo.WithHooks(buffered))
	})}
	require.NoError(t, p.Publish(c.ctx(), settle.Message{}))
	<-buffered
	line.Blackhole()
	pending := make(chan error)
	go func() { pending <- p.Publish(t.Context(), settle.Message{}) }()
	<-buffered
	require.NoError(t, p.Broker.Close(c.ctx()))
	assert.ErrorIs(t, <-pending, settle.ErrUnconfirmed)
	assert.ErrorContains(t, p.Publish(t.Context(), settle.Message{}), "used after Close")
	assert.ErrorContains(t, new(Publisher).Publish(t.Context()), "kafka.New")
}

type bufferedHook chan struct{}

func (h bufferedHook) OnProduceRecordBuffered(*kgo.Record) { h <- struct{}{} }

func TestPublisher_ContinuesOnRecreatedTopic(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	p := &Publisher{Broker: c.broker(), Topic: c.topic(1)}
	require.NoError(t, p.Publish(c.ctx(), settle.Message{Body: []byte("old")}))
	_, err := c.admin.DeleteTopic(c.ctx(), p.Topic)
	require.NoError(t, err)
	c.eventually("the topic is gone", func() bool { return p.Check(c.ctx()) != nil })
	c.createTopic(p.Topic, 1)
	require.NoError(t, p.Publish(c.ctx(), settle.Message{Body: []byte("a")}, settle.Message{Body: []byte("b")}))
	require.NoError(t, p.Publish(c.ctx(), settle.Message{Body: []byte("c")}))
	assert.Equal(t, []string{"a", "b", "c"}, valuesOf(c.records(p.Topic)))
}

func TestPublisher_NamesMissingTopicOrPermission(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	var config *settle.ConfigError
	require.ErrorAs(t, (&Publisher{Broker: c.broker(), Topic: uniqueName()}).Check(c.ctx()), &config)
	assert.Contains(t, config.Fix, "kafka-topics.sh --create")

	user, login := c.user()
	p := &Publisher{Broker: c.broker(login), Topic: c.topic(1)}
	for _, granted := range []kmsg.ACLOperation{kmsg.ACLOperationRead, kmsg.ACLOperationWrite} {
		require.ErrorAs(t, p.Check(c.ctx()), &config)
		assert.Contains(t, config.Fix, "--topic "+p.Topic+" --operation WRITE")
		assert.ErrorContains(t, p.Publish(c.ctx(), settle.Message{}), "grant")
		c.allow(user, kmsg.ACLResourceTypeTopic, p.Topic, granted)
	}
	assert.NoError(t, p.Check(c.ctx()))
	assert.NoError(t, p.Publish(c.ctx(), settle.Message{}), "the grant takes effect without a restart")
}
