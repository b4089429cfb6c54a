package pulsar

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// From 4.0 on, the broker assigns keys by the consumers' names, and so alike on both topics.
func TestRetryTopic_KeepsAKeyInItsProcess(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	j := newJournal()
	var processOf sync.Map // by key
	for process := range 2 {
		s := v.jobs(topic)
		s.Type = KeyShared
		s.DurableDelays = false
		run(t, j, s, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			first, retried := processOf.LoadOrStore(d.Key, process)
			if !retried {
				return settle.Retry(errFault)
			}
			assert.Equal(t, first, process, "the process of key %s", d.Key)
			return settle.Ack()
		}, settle.Options{Workers: 4})
	}
	keys := numbered(20)
	var msgs []settle.Message
	for _, key := range keys {
		msgs = append(msgs, settle.Message{Key: key, Body: []byte(key)})
	}
	require.NoError(t, (&Publisher{Broker: v.broker(), Topic: topic}).Publish(testContext(t), msgs...))
	await(t, "the retries are not acknowledged", func() bool { return j.ackedOf(keys) == len(keys) })
}
