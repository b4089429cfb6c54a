package settleui_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

// unerasable is a source whose deleted dead letters stay readable, as they can on Kafka.
type unerasable struct{ *settlemem.Queue }

func (s unerasable) DeadLetters(name string) deadletter.Queue {
	return unerasableLetters{s.Queue.DeadLetters(name)}
}

type unerasableLetters struct{ deadletter.Queue }

func (q unerasableLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	if query.OnReadable != nil {
		query.OnReadable(2, "the Delete permission is missing")
	}
	return q.Queue.Walk(ctx, query, visit)
}

func TestDelete_ReportsTheRecordsThatAreStillReadable(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		var broker settlemem.Broker
		for range 3 {
			require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), settle.Message{Headers: settle.Headers{settle.HeaderDeadCause: "a"}}))
		}
		replica := func() *visitor {
			return &visitor{t: t, page: idle(t, unerasable{broker.Queue("orders")}, "orders.dead", settleui.Options{}).page}
		}
		result := replica().post(dead(), "ask", "delete", "all", "on").submit()
		assert.Contains(t, result.text(), "3 dead letters deleted")
		assert.Contains(t, result.text(), "2 deleted records are still readable on the broker: the Delete permission is missing.")
		assert.Contains(t, replica().open(result.address).text(), "2 deleted records are still readable on the broker. The log")
	})
}
