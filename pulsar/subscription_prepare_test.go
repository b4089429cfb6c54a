package pulsar

import (
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// The new producer of another process uses the subscription's name to check whether it exists.
func TestPrepare_WaitsForTheSubscriptionName(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	name, _ := fullName(topic)
	check, err := v.broker().joinNonDurable(testContext(t), name, subscriptionName, wire.Latest)
	require.NoError(t, err)
	defer check.Close()
	s := v.jobs(topic)

	began := time.Now()
	var inUse *settle.ConfigError
	require.ErrorAs(t, s.Prepare(testContext(t), settle.Options{}), &inUse)
	assert.GreaterOrEqual(t, time.Since(began), (typeTries-1)*typePause)
	assert.True(t, inUse.MayPass)

	require.NoError(t, check.CloseConsumer())
	publish(t, s, "a")
	assert.Equal(t, 1, v.backlogOf(topic))
}

// A message that is resent alone has its own producer, which can be the one that recreates the topic.
func TestIsolatedSend_RecreatesTheSubscriptionOfJobs(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	s := v.jobs(topic)
	publish(t, s, "deleted")
	target, err := s.target()
	require.NoError(t, err)
	name, _ := fullName(topic)
	to, err := target.publisher.sender(name)
	require.NoError(t, err)

	v.remove(topic, 0)
	await(t, "the message was not sent", func() bool {
		return to.sendIsolated(testContext(t), testContext(t), &client.ProducerMessage{Payload: []byte("kept")}) == nil
	})
	assert.Positive(t, v.backlogOf(topic))
}
