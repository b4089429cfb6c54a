package pulsar

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/testkit/services"
)

// missingTopic returns the name of a topic that does not exist, and deletes it when the test ends.
func (v *server) missingTopic() string {
	topic := newName()
	v.t.Cleanup(func() { v.remove(topic, 0) })
	return topic
}

func TestPublisher_FailsUntilTopicExists(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.missingTopic()
	p := &Publisher{Broker: v.broker(), Topic: v.topic(0, subscriptionName)}
	errs := settle.PublishErrors(p.Publish(testContext(t), settle.Message{To: topic}, settle.Message{}), 2)
	require.ErrorContains(t, errs[0], "CreateTopics")
	assert.True(t, settle.IsPermanent(errs[0]))
	assert.True(t, backend.IsMissing(errs[0]), "the outbox relay retries only errors with this mark")
	assert.NoError(t, errs[1])
	_, err := v.stats(topic, 0)
	assert.Error(t, err, "the topic was created")

	require.NoError(t, p.Broker.Jobs(topic, subscriptionName).Prepare(testContext(t), settle.Options{}))
	require.NoError(t, p.Publish(testContext(t), settle.Message{To: topic}))
	assert.Equal(t, 1, v.backlogOf(topic))
}

func TestPublisher_CreatesTopicsIfAllowed(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	p := &Publisher{Broker: v.broker(), Topic: v.missingTopic(), CreateTopics: true}
	publish(t, p, "m")
	stats, err := v.stats(p.Topic, 0)
	require.NoError(t, err)
	assert.Equal(t, 1, stats.MsgInCounter)
}

func TestPublisher_DoesNotRecreateDeletedTopic(t *testing.T) {
	t.Parallel()
	for _, partitions := range []int{0, 2} {
		v := serverOf(t, services.Pulsar)
		p := &Publisher{Broker: v.broker(), Topic: v.topic(partitions, subscriptionName)}
		publish(t, p, "before")
		v.remove(p.Topic, partitions)
		require.ErrorContains(t, p.Publish(testContext(t), settle.Message{}), "does not exist")
		_, err := v.stats(p.Topic, 0)
		assert.Error(t, err, "the topic was created")
	}
}

func TestPublisher_FindsTopicWithOnlyProducePermission(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	space := v.namespace(false, true)
	v.do(http.MethodPut, path(space+"/plain"), nil)
	v.do(http.MethodPut, path(space+"/split")+"/partitions", 2)
	t.Cleanup(func() { v.remove(space+"/split", 2) })
	v.do(http.MethodPost, "namespaces/"+space+"/permissions/guest", []string{permProduce})
	guest, log := v.asGuest()
	p := &Publisher{Broker: guest}
	for _, name := range []string{"plain", "split", "split-partition-1"} {
		assert.NoError(t, p.Publish(testContext(t), settle.Message{To: space + "/" + name}), name)
	}
	for _, name := range []string{"typo", "typo-partition-0", "split-partition-2"} {
		assert.True(t, backend.IsMissing(p.Publish(testContext(t), settle.Message{To: space + "/" + name})), name)
	}
	assert.NotContains(t, log.String(), "level=WARN")
}
