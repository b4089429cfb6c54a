package pulsar

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// publishKey publishes a message with a key, of bytes or of text, as clients of other languages do.
func (v *server) publishKey(topic, key string, ofBytes bool) {
	v.t.Helper()
	producer, err := v.raw.CreateProducer(client.ProducerOptions{
		Topic: topic, DisableBatching: true, SendTimeout: -1, Encryption: &client.ProducerEncryptionInfo{MessageCrypto: new(clientlib.MetadataWriter)},
	})
	require.NoError(v.t, err)
	defer producer.Close()
	properties := map[string]string{"kept": "yes"}
	if ofBytes {
		properties[clientlib.BinaryKeyProperty] = ""
	}
	_, err = producer.Send(soon(v.t), &client.ProducerMessage{Payload: []byte(key), Key: key, Properties: properties})
	require.NoError(v.t, err)
}

// A copy of a message with a key of bytes has a key of bytes, and that of one with a key of text, though it may look like
// base64, one of text.
func TestCopiesKeepTheKindOfAKey(t *testing.T) {
	t.Parallel()
	for _, s := range []services.Service{services.Pulsar, services.Pulsar30} {
		t.Run(string(s), func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, s)
			topic := v.topic(0, subscriptionName)
			dead := v.topic(0, subscriptionName)
			kinds := map[string]bool{base64.StdEncoding.EncodeToString([]byte{0, 0xff, 3}): true, "order123": false, "an order": false}
			for key, ofBytes := range kinds {
				v.publishKey(topic, key, ofBytes)
			}
			b := v.broker()
			j := newJournal()
			r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, CountedCopies: true}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if d.Attempt < 2 {
					return settle.Retry(errFault)
				}
				return settle.DeadLetter(errFault)
			}, settle.Options{MaxAttempts: 3, DeadLetter: dead})
			await(t, "they are not dead-lettered", func() bool {
				for key := range kinds {
					if j.settlements(key) != 2 {
						return false
					}
				}
				return true
			})
			r.stop()
			for where, want := range map[string]int{topic: 2 * len(kinds), dead: len(kinds)} {
				all, err := v.all(where)
				require.NoError(t, err)
				require.Len(t, all, want)
				for _, m := range all {
					is, err := b.readKeyFlag(soon(t), m.Topic(), m.ID())
					require.NoError(t, err)
					assert.Equal(t, kinds[string(m.Payload())], is, "%s on %s", m.Payload(), where)
					assert.Equal(t, string(m.Payload()), m.Key())
					assert.NotContains(t, m.Properties(), clientlib.BinaryKeyProperty)
					assert.Equal(t, "yes", m.Properties()["kept"])
				}
			}
		})
	}
}

// The key of a message is known in the end, also if each settlement waits for less than the broker takes to show it.
func TestAKeyIsLookedAtFromADistance(t *testing.T) {
	t.Parallel()
	m := &message{topic: ordersTopic, id: at(3, 7), key: "order123", properties: map[string]string{PropertyOriginID: "1:1:0"}}
	metadata := withNumber(nil, metaKeyOfBytes, 1)
	shown := wire.Frame{
		Type: commandMessage, Body: withText(nil, messageAt, string(withNumber(withNumber(nil, 1, 3), 2, 7))),
		Payload: append(binary.BigEndian.AppendUint32(nil, uint32(len(metadata))), metadata...),
	}.Encode()
	k := newCopier(&consumer{broker: distant(t, 100*time.Millisecond, shown)})
	d := deliveryOf(m, 1)
	d.extra = new(deliveryExtra)
	awaitFor(t, 20*time.Second, "the key is not known", func() bool {
		patience, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		ofBytes, err := k.hasBinaryKey(patience, d)
		if err != nil {
			assert.Equal(t, kindUnavailable, classify(err, permConsume).kind, "it is asked again: %v", err)
		}
		return ofBytes
	})
}

func TestMaybeBytes(t *testing.T) {
	for key, want := range map[string]bool{"": false, "AP8D": true, "order123": true, "an order": false, "AP8": false, "AP8=": true, "AP9=": false, "é123": false} {
		assert.Equal(t, want, mayBeBinary(key), key)
	}
}
