package pulsar

import (
	"testing"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// falseCompression makes a message claim that its body is compressed.
type falseCompression struct{ clientlib.MetadataWriter }

func (*falseCompression) Encrypt(_ []string, _ crypto.KeyReader, of crypto.MessageMetadataSupplier, payload []byte) ([]byte, error) {
	m := clientlib.Metadata(of)
	m.Set(m.Descriptor().Fields().ByName("compression"), protoreflect.ValueOfEnum(zlibCompression))
	return payload, nil
}

const zlibCompression = 2

// sendCorrupt publishes a message that the broker stores, but no client can decode.
func (v *server) sendCorrupt(topic string) {
	v.t.Helper()
	m := &client.ProducerMessage{Payload: []byte("not compressed")}
	v.sendEdited(topic, m, &client.ProducerEncryptionInfo{MessageCrypto: new(falseCompression)})
}

func TestEmptyMessage_OfAnotherClientIsDelivered(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	v.sendRaw(topic, &client.ProducerMessage{Payload: []byte{}})
	v.sendRaw(topic, &client.ProducerMessage{Payload: []byte("later")})
	c := open(t, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, newJournal())
	assert.Empty(t, take(t, c, 1)[0].Body)
}

func TestUnreadableMessage_StaysAndIsReported(t *testing.T) {
	t.Parallel()
	for _, kind := range []Type{Shared, KeyShared, Exclusive, Failover} {
		t.Run(kind.String(), func(t *testing.T) {
			if kind != Shared {
				services.Extended(t)
			}
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(0, subscriptionName)
			v.sendCorrupt(topic)
			s := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, Type: kind}
			for _, later := range []string{"first session", "second session"} {
				v.sendRaw(topic, &client.ProducerMessage{Payload: []byte(later)})
				j := newJournal()
				r := run(t, j, s, ack, settle.Options{})
				j.awaitSettled(t, later)
				r.stop()
				reports := j.noticesOf(settle.NoticeRefused)
				require.Len(t, reports, 1)
				assert.NotEmpty(t, reports[0].ID)
				assert.Equal(t, 1, v.backlogOf(topic))
			}
		})
	}
}

// A session briefly joins the subscription of the dead-letter topic, and the library prefetches from it.
func TestUnreadableMessage_StaysInDeadLetterTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	dead, _ := fullName(v.topic(0, subscriptionName))
	v.sendCorrupt(dead)
	v.sendRaw(dead, &client.ProducerMessage{Payload: []byte("later")})
	at, err := v.broker().reach(testContext(t))
	require.NoError(t, err)
	retainer, err := at.consuming.Subscribe(retainingOptions(dead, subscriptionName, Shared))
	require.NoError(t, err)
	_, err = retainer.Receive(testContext(t))
	retainer.Close()
	require.NoError(t, err)
	assert.Equal(t, 2, v.backlogOf(dead))
}
