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
func TestDeadLetters_FailsIfALongNameHidesTheByteLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	ch := rawChannel(t, url)
	for _, length := range []int{150 - len(services.RabbitVhost(t, services.Rabbit)), 230} {
		for _, limited := range []bool{true, false} {
			name := (newName() + strings.Repeat("x", length))[:length]
			removeByName(t, url, name)
			args := amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": -1}
			var want error
			if limited {
				args["x-max-length-bytes"] = 10_000
				want = deadletter.ErrMayLoseData
			}
			_, err := ch.QueueDeclare(name, true, false, false, false, args)
			require.NoError(t, err)
			publishTo(t, ch, name, amqp.Publishing{})
			eventually(t, func() bool { return ready(t, ch, name) == 1 }, "the letter has arrived")
			b, _ := testBroker(t, url, nil)
			_, _, err = deadletter.List(within(t), b.DeadLetters(name), deadletter.Query{Filter: deadletter.Filter{AllowLive: true}})
			assert.ErrorIs(t, err, want, "a name of %d bytes", length)
		}
	}
}
