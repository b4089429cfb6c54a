package deadletter_test

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
)

// pending returns a queue with two messages that were never dead-lettered.
func pending(t *testing.T, name string) *settlemem.Queue {
	t.Helper()
	q := new(settlemem.Broker).Queue(name)
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("a")}, settle.Message{Body: []byte("b")}))
	return q
}

func TestGuard_RejectsLiveQueue(t *testing.T) {
	for _, name := range []string{"orders", "deadline", "undead", "dead.orders.replay", "failed-payments"} {
		q := pending(t, name)
		live := q.DeadLetters(name)
		var rejected *deadletter.LiveQueueError
		_, _, err := deadletter.List(t.Context(), live, deadletter.Query{})
		assert.ErrorAs(t, err, &rejected, name)
		_, err = deadletter.Get(t.Context(), live, "2")
		assert.ErrorAs(t, err, &rejected, name)
		for _, f := range []deadletter.Filter{{}, {Cause: "timeout"}, {IDs: []string{"1"}}} {
			_, err = deadletter.Delete(t.Context(), live, f, deadletter.Options{})
			assert.ErrorAs(t, err, &rejected, name)
			_, err = deadletter.Redrive(t.Context(), live, f, deadletter.Options{To: "other"})
			assert.ErrorAs(t, err, &rejected, name)
		}
		assert.Equal(t, 2, q.Len())

		r, err := deadletter.Delete(t.Context(), live, deadletter.Filter{AllowLive: true}, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, 2, r.Done)
	}
}

func TestGuard_TrustsConventionalNames(t *testing.T) {
	for _, name := range []string{"orders.dead", "orders-billing-DLQ", "table:jobs_dead", "dead", "orders.dead-letters", "deadletter"} {
		letters, _, err := deadletter.List(t.Context(), pending(t, name).DeadLetters(name), deadletter.Query{})
		require.NoError(t, err, name)
		assert.Len(t, letters, 2, name)
	}
}

// consumed is a queue whose backend knows that it is live.
type consumed struct{ deadletter.Queue }

func (consumed) CheckLive(context.Context) (string, error) { return "it has consumers", nil }

func TestGuard_AsksLiveChecker(t *testing.T) {
	broker, _ := brokerWithDeadLetters(t, "timeout")
	q := deadletter.Guard(consumed{broker.Queue("orders").DeadLetters("orders.dead")}, "failed")
	_, err := deadletter.Delete(t.Context(), q, deadletter.Filter{}, deadletter.Options{})
	assert.ErrorContains(t, err, "it has consumers")
	assert.Equal(t, 1, broker.Queue("orders.dead").Len())
}

func TestPreview_TruncatesListButNotRedrive(t *testing.T) {
	body := strings.Repeat("x", 500)
	broker, sub := brokerWithDeadLetters(t, body, "short")
	q, err := deadletter.Of(sub)
	require.NoError(t, err)
	for _, q := range []deadletter.Queue{q, forwards{q}} {
		letters, _, err := deadletter.List(t.Context(), q, deadletter.Query{Newest: true, Preview: 8})
		require.NoError(t, err)
		assert.Equal(t, "short", string(letters[0].Message.Body))
		assert.Equal(t, 5, letters[0].Size)
		assert.Equal(t, body[:8], string(letters[1].Message.Body))
		assert.Equal(t, 500, letters[1].Size)
	}
	_, err = deadletter.Redrive(t.Context(), q, deadletter.Filter{}, deadletter.Options{To: "other"})
	require.NoError(t, err)
	assert.Equal(t, body, string(broker.Queue("other").Messages()[0].Body))
}

func TestDryRun_CountsAndChangesNothing(t *testing.T) {
	broker, sub := brokerWithDeadLetters(t, "timeout", "declined", "timeout")
	require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), settle.Message{Body: []byte("origin unknown")}))
	q, err := deadletter.Of(sub)
	require.NoError(t, err)
	r, err := deadletter.Delete(t.Context(), q, deadletter.Filter{Cause: "timeout"}, deadletter.Options{DryRun: true})
	require.NoError(t, err)
	assert.Equal(t, deadletter.Result{Done: 2}, r)
	r, err = deadletter.Redrive(t.Context(), q, deadletter.Filter{}, deadletter.Options{DryRun: true})
	require.NoError(t, err)
	assert.Equal(t, []int{3, 1}, []int{r.Done, r.Refused})
	assert.Equal(t, 4, broker.Queue("orders.dead").Len())
	assert.Zero(t, broker.Queue("orders").Len())
}
