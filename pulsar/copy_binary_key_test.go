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
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// publishKey publishes a message with a binary or a text key, as clients in other languages do.
func (v *server) publishKey(topic, key string, binaryKey bool) {
	v.t.Helper()
	properties := map[string]string{"kept": "yes"}
	if binaryKey {
		properties[clientlib.BinaryKeyProperty] = ""
	}
	m := &client.ProducerMessage{Payload: []byte(key), Key: key, Properties: properties}
	v.sendEdited(topic, m, &client.ProducerEncryptionInfo{MessageCrypto: new(clientlib.MetadataWriter)})
}

// Retry copies and dead letters keep a binary key binary. A text key stays text even if it is valid
// base64.
func TestCopies_KeepBinaryKeyFlag(t *testing.T) {
	t.Parallel()
	for _, s := range []services.Service{services.Pulsar, services.Pulsar30} {
		t.Run(string(s), func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, s)
			topic := v.topic(0, subscriptionName)
			dead := v.topic(0, subscriptionName)
			kinds := map[string]bool{base64.StdEncoding.EncodeToString([]byte{0, 0xff, 3}): true, "order123": false, "an order": false}
			for key, binaryKey := range kinds {
				v.publishKey(topic, key, binaryKey)
			}
			b := v.broker()
			j := newJournal()
			r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, CountedCopies: true}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if d.Attempt < 2 {
					return settle.Retry(errFault)
				}
				return settle.DeadLetter(errFault)
			}, settle.Options{MaxAttempts: 3, DeadLetter: dead})
			await(t, "the messages were not dead-lettered", func() bool {
				for key := range kinds {
					if j.settlements(key) != 2 {
						return false
					}
				}
				return true
			})
			r.stop()
			for where, want := range map[string]int{topic: 2 * len(kinds), dead: len(kinds)} {
				all, err := v.readAll(where)
				require.NoError(t, err)
				require.Len(t, all, want)
				for _, m := range all {
					is, err := b.readKeyFlag(testContext(t), m.Topic(), m.ID())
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

// Reading the key flag takes longer than one settlement waits. A later call gets the result.
func TestHasBinaryKey_CompletesOnSlowBroker(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	m := &message{topic: ordersTopic, id: idAt(3, 7), key: "order123", properties: map[string]string{PropertyOriginID: "1:1:0"}}
	metadata := withNumber(nil, metaBinaryKey, 1)
	shown := wire.Frame{
		Type: commandMessage, Body: withText(nil, messageAt, string(withNumber(withNumber(nil, 1, 3), 2, 7))),
		Payload: append(binary.BigEndian.AppendUint32(nil, uint32(len(metadata))), metadata...),
	}.Encode()
	k := newCopier(&consumer{broker: slowBroker(t, 100*time.Millisecond, shown)})
	d := deliveryOf(m, 1)
	d.extra = new(deliveryExtra)
	await(t, "the key flag was not read", func() bool {
		patience, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		binaryKey, err := k.hasBinaryKey(patience, d)
		if err != nil {
			assert.Equal(t, kindUnavailable, classify(err, permConsume).kind, "the error must be retryable: %v", err)
		}
		return binaryKey
	})
}

func TestMayBeBinary_RequiresValidBase64(t *testing.T) {
	for key, want := range map[string]bool{"": false, "AP8D": true, "order123": true, "an order": false, "AP8": false, "AP8=": true, "AP9=": false, "é123": false} {
		assert.Equal(t, want, mayBeBinary(key), key)
	}
}
