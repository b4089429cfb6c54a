package rabbit

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// The server's reply is cut either in the limit's value, or before it.
func TestDeadLetters_WarnsIfALongNameHidesTheByteLimit(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	ch := rawChannel(t, url)
	for _, length := range []int{150 - len(services.RabbitVhost(t, services.Rabbit)), 230} {
		name := (newName() + strings.Repeat("x", length))[:length]
		removeByName(t, url, name)
		_, err := ch.QueueDeclare(name, true, false, false, false, amqp.Table{"x-queue-type": "quorum", "x-max-length-bytes": 10_000})
		require.NoError(t, err)
		publishTo(t, ch, name, amqp.Publishing{})
		eventually(t, func() bool { return ready(t, ch, name) == 1 }, "the letter has arrived")
		b, log := testBroker(t, url, nil)
		_, _, err = deadletter.List(within(t), b.DeadLetters(name), deadletter.Query{Filter: deadletter.Filter{AllowLive: true}})
		require.NoError(t, err)
		assert.Contains(t, log.String(), "cannot check the queue's byte limit")
	}
}
