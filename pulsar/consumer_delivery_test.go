package pulsar

import (
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// message is a fake client.Message for tests without a broker. It implements only the methods that
// the code under test calls.
type message struct {
	client.Message
	topic      string
	id         client.MessageID
	payload    []byte
	key, order string
	properties map[string]string
	redelivery uint32
	event      time.Time
	broker     *time.Time
	null       bool
}

func (m *message) Topic() string                 { return m.topic }
func (m *message) ID() client.MessageID          { return m.id }
func (m *message) Payload() []byte               { return m.payload }
func (m *message) Key() string                   { return m.key }
func (m *message) OrderingKey() string           { return m.order }
func (m *message) Properties() map[string]string { return m.properties }
func (m *message) ProducerName() string          { return "" }
func (m *message) RedeliveryCount() uint32       { return m.redelivery }
func (m *message) EventTime() time.Time          { return m.event }
func (m *message) PublishTime() time.Time        { return time.UnixMilli(1_700_000_000_123) }
func (m *message) BrokerPublishTime() *time.Time { return m.broker }
func (m *message) IsNullValue() bool             { return m.null }

// idAt returns the ID of an unbatched message.
func idAt(ledger, entry int64) client.MessageID { return client.NewMessageID(ledger, entry, 0, 0) }

func deliveryOf(m client.Message, attempt int) *delivery {
	d := &delivery{from: originOf(m)}
	d.read(m, attempt)
	return d
}

// originOf returns an origin for a fake message.
func originOf(m client.Message) *origin {
	o := &origin{topic: m.Topic(), copyTopic: wholeTopic(m.Topic()), target: targetOf("billing", m.Topic())}
	for _, c := range m.Topic() {
		o.number = 31*o.number + c
	}
	return o
}

func TestDelivery_ReadsMessageFields(t *testing.T) {
	broker := time.UnixMilli(1_700_000_000_456)
	m := &message{
		topic: "persistent://public/default/orders", id: idAt(3, 7), payload: []byte("body"), order: "o",
		properties: map[string]string{"tenant": "a"}, broker: &broker,
	}
	d := deliveryOf(m, 2)
	assert.Equal(t, "3:7:0", d.ID)
	assert.Equal(t, "o", d.Key, "the ordering key is used if there is no key")
	assert.Equal(t, "a", d.Headers.Get("tenant"))
	assert.Equal(t, broker, d.Published, "the broker's timestamp takes precedence")
	assert.Equal(t, 2, d.Attempt)

	m.key = "k"
	m.properties = map[string]string{}
	m.broker = nil
	d = deliveryOf(m, 1)
	assert.Equal(t, "k", d.Key)
	assert.Nil(t, d.Headers)
	assert.Equal(t, m.PublishTime(), d.Published)

	m.properties = map[string]string{PropertyOriginID: "1:2:-1"}
	assert.Equal(t, "3:7:0", deliveryOf(m, 1).ID, "a forwarded origin ID is ignored")
	m.properties[PropertyFor] = "billing@" + m.topic
	m.properties[PropertyAttempts] = "1"
	m.properties[PropertyPublished] = "1600000000000"
	assert.Equal(t, time.UnixMilli(1_600_000_000_000), deliveryOf(m, 1).Published, "a copy has the publish time of the original")
	assert.Equal(t, "1:2:-1", deliveryOf(m, 1).ID, "a copy has the ID of the original")
	delete(m.properties, PropertyFor)
	m.properties[settle.HeaderDeadSource] = "pulsar: here"
	assert.Equal(t, "1:2:-1", deliveryOf(m, 1).ID, "a dead letter has the ID of the original")
	m.properties[PropertyID] = "mine"
	d = deliveryOf(m, 1)
	assert.Equal(t, "mine", d.ID, "the publisher's ID takes precedence")
	assert.NotContains(t, d.Headers, PropertyID, "forwarded headers must not give another message this ID")
	assert.NotContains(t, d.Headers, PropertyAttempts)

	var native client.Message
	assert.True(t, d.As(&native))
	assert.Same(t, m, native)
	var other string
	assert.False(t, d.As(&other))
}
