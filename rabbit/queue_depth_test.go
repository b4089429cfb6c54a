package rabbit

import (
	"context"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// A request outlives its caller when the context ends. The race detector checks that they share no
// result.
func TestQueueState_IgnoresAnAbandonedRequest(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, _ := rawQueue(t, url, nil)
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	late := make(chan error, 1)
	state, err := queueState(t.Context(), func(_ context.Context, request func(*amqp.Channel) error) error {
		go func() { late <- request(ch) }()
		return context.Canceled
	}, queue)
	assert.NoError(t, <-late)
	assert.ErrorIs(t, err, context.Canceled)
	assert.Zero(t, state)
}

func TestDepth_CountsSuspectsThatNoConsumerReads(t *testing.T) {
	t.Parallel()
	f := newCrashFixture(t, services.Rabbit, true)
	require.NoError(t, f.open().Close(within(t)))
	publishTo(t, f.ch, f.queue+crashSuffix, amqp.Publishing{})
	q := &QuorumQueue{Broker: f.broker, Queue: f.queue}
	eventually(t, func() bool {
		d, err := q.Depth(t.Context(), "")
		return err == nil && *d.Ready == 1
	}, "Depth counts the suspect")
}
