package rabbit

import (
	"context"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

func TestDeadLetters_ConcurrentReadersTakeTurns(t *testing.T) {
	eachDeadFixture(t, defaultOnly, func(t *testing.T, f deadFixture) {
		t.Run("one broker without the configure permission", func(t *testing.T) {
			q := f.queue(t, "limit0.one", 30, quorumArgs())
			assertTakeTurns(t, q, q.Queue, q.Queue)
		})
		t.Run("two brokers", func(t *testing.T) {
			q := f.queue(t, "limit0.two", 30, quorumArgs())
			first, _ := testBroker(t, f.guest(), nil)
			second, _ := testBroker(t, f.guest(), nil)
			assertTakeTurns(t, q, first.DeadLetters(q.name), second.DeadLetters(q.name))
		})
	})
}

// assertTakeTurns checks that neither reader of q misses or repeats a message because of the other.
func assertTakeTurns(t *testing.T, q *testDeadQueue, first, second deadletter.Queue) {
	ctx := within(t)
	var readers sync.WaitGroup
	for _, reader := range []deadletter.Queue{first, second} {
		readers.Go(func() {
			var ids []string
			assert.NoError(t, reader.Walk(ctx, deadletter.Query{}, func(l *deadletter.Letter) deadletter.Action {
				ids = append(ids, l.Message.ID)
				return deadletter.ActionKeep
			}))
			assert.Equal(t, q.ids, ids)
		})
	}
	readers.Wait()

	// A redrive does not succeed while a listing holds a message.
	require.NoError(t, first.Walk(within(t), deadletter.Query{Limit: 1}, func(*deadletter.Letter) deadletter.Action {
		short, cancel := context.WithTimeout(t.Context(), 2*idleTime)
		defer cancel()
		result, err := deadletter.Redrive(short, second, deadletter.Filter{}, deadletter.Options{})
		assert.Error(t, err)
		assert.Zero(t, result.Done)
		return deadletter.ActionKeep
	}))
	_, err := deadletter.Redrive(within(t), second, deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, q.ids, q.takeIDs(t, q.source))
}

// Two messages arrive for each one that is visited.
func TestDeadLetters_WalkOfGrowingQueueEnds(t *testing.T) {
	eachDeadFixture(t, defaultOnly, func(t *testing.T, f deadFixture) {
		q := f.queue(t, "limit1.growing", 10, quorumArgs())
		late := amqp.Publishing{MessageId: "late", Headers: amqp.Table{settle.HeaderDeadSource: queueName(q.source)}}
		var visited []string
		require.NoError(t, q.Walk(within(t), deadletter.Query{}, func(l *deadletter.Letter) deadletter.Action {
			visited = append(visited, l.Message.ID)
			publishTo(t, q.admin, q.name, late, late)
			return deadletter.ActionKeep
		}))
		assert.Equal(t, q.ids, visited)
		assert.Len(t, q.takeIDs(t, q.name), 30)
	})
}
