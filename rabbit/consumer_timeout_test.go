package rabbit

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestConsumerTimeout_OfTheQueueOverridesTheServers(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b := newBroker(t, url)
	const own = 4 * time.Hour
	existing, _ := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", timeoutArgument: own.Milliseconds()})
	long := Queue{Arguments: map[string]any{timeoutArgument: own.Milliseconds()}}
	for name, q := range map[string]*QuorumQueue{
		"existing": {Broker: b, Queue: existing},
		"declared": {Broker: b, Queue: unique(t, url, "declared"), DeclareTopology: true, Settings: long},
	} {
		t.Run(name, func(t *testing.T) {
			q.ConsumerTimeout = 30 * time.Minute
			r := registration(0, "")
			r.Timeout = time.Hour
			session, err := q.Open(within(t), r)
			require.NoError(t, err)
			assert.Equal(t, own, session.Traits().LongestDelay)
			require.NoError(t, session.Close(within(t)))

			r.Timeout = own + time.Minute
			_, err = q.Open(within(t), r)
			var config *settle.ConfigError
			require.ErrorAs(t, err, &config)
			assert.Contains(t, config.Fix, timeoutArgument)
		})
	}
}

func TestConsumerTimeout_OfTheQueueNeedsAServerThatAppliesIt(t *testing.T) {
	s := settings{
		consumerTimeout: 30 * time.Minute, state: new(sourceState),
		queueSettings: Queue{Arguments: map[string]any{timeoutArgument: time.Hour.Milliseconds()}},
	}
	assert.Equal(t, 30*time.Minute, s.traits(version{3, 11, 0}).LongestDelay)
	assert.Equal(t, time.Hour, s.traits(version{3, 12, 0}).LongestDelay)
}
