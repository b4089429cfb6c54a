package pulsar

import (
	"fmt"
	"testing"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// Headers either arrive as their text or are rejected permanently.
func TestPublisher_HeadersArriveOrAreRejected(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, newJournal())
	publishers := []*Publisher{{Broker: b, Topic: topic}, {Broker: b, Topic: topic, Batch: 10}}
	cycle := map[string]any{}
	cycle["h"] = cycle
	scalar := rapid.OneOf(rapid.String().AsAny(), rapid.SliceOf(rapid.Byte()).AsAny(), rapid.Int64().AsAny(), rapid.Uint8().AsAny(), rapid.Float64().AsAny(), rapid.Bool().AsAny())
	rapid.Check(t, func(r *rapid.T) {
		sent := settle.Headers(rapid.MapOfN(rapid.String(), scalar, 0, 5).Draw(r, "headers"))
		valid := false
		switch rapid.IntRange(0, 9).Draw(r, "defect") {
		case 5:
			sent["h"] = cycle
		case 6:
			sent["h"] = []any{nil, []string{"a"}, map[string]any{"k": 1}, struct{}{}}[rapid.IntRange(0, 3).Draw(r, "value")]
		case 7:
			for i := range headers.MaxValues + 1 {
				sent[fmt.Sprint("h", i)] = i
			}
		case 8:
			sent[rapid.SampledFrom([]string{PropertyFor, PropertyAttempts, clientlib.SchemaVersionProperty}).Draw(r, "reserved")] = "1"
		default:
			valid = true
		}
		err := publishers[rapid.IntRange(0, 1).Draw(r, "publisher")].Publish(testContext(t), settle.Message{Headers: sent})
		if !valid {
			require.True(r, settle.IsPermanent(err), "%v", err)
			return
		}
		require.NoError(r, err)
		d := take(t, c, 1)[0]
		require.NoError(r, settleAs(c, d, settle.ActionAck))
		require.Len(r, d.Headers, len(sent))
		for name := range sent {
			require.Equal(r, sent.Get(name), d.Headers.Get(name))
		}
	})
}

// The client library discards an unbatched message that has neither a payload nor properties.
func TestPublisher_EmptyMessageIsDelivered(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, newJournal())
	for _, p := range []*Publisher{
		{},
		{Chunks: true},
		{Batch: 2},
		{Batch: 2, BatchByKey: true},
		{Batch: 2, Compression: client.LZ4},
		{Compression: client.LZ4},
		{Compression: client.ZLib},
		{Compression: client.ZSTD},
		{Compression: client.SNAPPY},
		{Schema: client.NewStringSchema(nil)},
	} {
		p.Broker = b
		p.Topic = topic
		require.NoError(t, p.Publish(testContext(t), settle.Message{}, settle.Message{Body: []byte{}}, settle.Message{Body: []byte{}, Delay: 1}))
		for _, d := range take(t, c, 3) {
			assert.Empty(t, d.Body)
			require.NoError(t, settleAs(c, d, settle.ActionAck))
		}
	}
}

func TestPublisher_CarriesContentEncodingAndReplyTo(t *testing.T) {
	t.Parallel()
	g := newDeadFixture(t, 0)
	m := settle.Message{Body: []byte("m"), ContentEncoding: "gzip", ReplyTo: "replies"}
	require.NoError(t, (&Publisher{Broker: g.source.Broker, Topic: g.topic}).Publish(testContext(t), m))
	g.serve(g.source, settle.DeadLetter(errFault), []string{"m"})
	letter := g.list(deadletter.Query{})[0].Message
	assert.Equal(t, []string{"gzip", "replies"}, []string{letter.ContentEncoding, letter.ReplyTo})
	require.Equal(t, 1, g.redrive(deadletter.Filter{}))
	d := take(t, open(t, g.source, newJournal()), 1)[0]
	assert.Equal(t, []string{"gzip", "replies"}, []string{d.ContentEncoding, d.ReplyTo})
	assert.NotContains(t, d.Headers, settle.HeaderContentEncoding)
	assert.NotContains(t, d.Headers, settle.HeaderReplyTo)
}

// The proxy announces a smaller limit than the broker's 5 MiB.
func TestPublisher_UsesLimitOfBrokerBehindProxy(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	url := mockProxy{to: v, limit: 1 << 20}.listen(t)
	b := v.broker(func(c *Config) { c.URL = url })
	p := &Publisher{Broker: b, Topic: v.topic(0, subscriptionName), Batch: 10}
	publish(t, p, "first")
	require.NoError(t, b.reachError(testContext(t))) // the most recent handshake is with the proxy
	require.NoError(t, p.Publish(testContext(t), settle.Message{Body: make([]byte, 2<<20)}))
	err := p.Publish(testContext(t), settle.Message{Body: make([]byte, 6<<20)})
	assert.True(t, settle.IsPermanent(err))
	assert.ErrorContains(t, err, fmt.Sprint(5<<20))
}
