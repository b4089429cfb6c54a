package pulsar

import (
	"testing"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// The client library cannot decode an unbatched message without a body and properties.
func TestUnreadableMessage_StaysAndIsReported(t *testing.T) {
	t.Parallel()
	for _, kind := range []Type{Shared, KeyShared, Exclusive, Failover} {
		t.Run(kind.String(), func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(0, subscriptionName)
			v.sendRaw(topic, &client.ProducerMessage{Payload: []byte{}})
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
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	dead, _ := fullName(v.topic(0, subscriptionName))
	v.sendRaw(dead, &client.ProducerMessage{Payload: []byte{}})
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
