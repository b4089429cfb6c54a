package rabbit

import (
	"context"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/deadletter"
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

// deadCount returns Depth.Dead as b reads it.
func deadCount(t *testing.T, b *Broker, source, dead string) *int {
	d, details, err := (&ClassicQueue{Broker: b, Queue: source}).DetailedDepth(within(t), dead)
	require.NoError(t, err)
	assert.Equal(t, d.Dead == nil, details.DeadHeld)
	return d.Dead
}

func TestDepth_OmitsTheDeadLettersDuringAListing(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for _, kind := range []QueueKind{Classic, Quorum} {
		t.Run(kind.String(), func(t *testing.T) {
			if kind == Classic {
				services.Extended(t)
			}
			t.Parallel()
			const n = 6
			lister, source, dead := deadQueue(t, url, kind, n)
			watching, _ := testBroker(t, url, nil)
			isExact := func() bool { return assert.ObjectsAreEqual(new(n), deadCount(t, watching, source, dead)) }
			eventually(t, isExact, "the dead letters are counted")
			require.NoError(t, lister.DeadLetters(dead).Walk(within(t), deadletter.Query{}, func(*deadletter.Letter) deadletter.Action {
				started, _ := testBroker(t, url, nil)
				for _, b := range []*Broker{lister, watching, started} {
					assert.Nil(t, deadCount(t, b, source, dead))
				}
				return deadletter.ActionKeep
			}))
			eventually(t, isExact, "the count returns")
		})
	}
}

// A listing without the configure permission takes no lock, and shows only as a new consumer.
func TestDepth_OmitsTheDeadLettersOnlyWhileTheirConsumerIsNew(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	watching, source, dead := deadQueue(t, url, Classic, 3)
	assert.Equal(t, new(3), deadCount(t, watching, source, dead))
	ch := rawChannel(t, url)
	require.NoError(t, ch.Qos(1, 0, false))
	deliveries, err := ch.Consume(dead, "", false, false, false, false, nil)
	require.NoError(t, err)
	<-deliveries
	assert.Nil(t, deadCount(t, watching, source, dead))
	assert.Nil(t, deadCount(t, watching, source, dead))
	started, _ := testBroker(t, url, nil)
	assert.Equal(t, new(2), deadCount(t, started, source, dead), "a queue with a permanent consumer is counted")
}
