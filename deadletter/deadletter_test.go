package deadletter_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
)

// brokerWithDeadLetters returns a broker whose queue "orders.dead" has one dead letter from "orders"
// for each cause.
func brokerWithDeadLetters(t testing.TB, causes ...string) (*settlemem.Broker, *settle.Subscription) {
	t.Helper()
	broker, sub, err := bury(t.Context(), causes)
	require.NoError(t, err)
	return broker, sub
}

func bury(ctx context.Context, causes []string) (*settlemem.Broker, *settle.Subscription, error) {
	broker := new(settlemem.Broker)
	orders := broker.Queue("orders")
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	sub := rt.Handle(orders, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		return settle.DeadLetter(errors.New(string(d.Body)))
	}, settle.Options{DeadLetter: "orders.dead"})
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	var errs []error
	for i, cause := range causes {
		errs = append(errs, orders.Publish(ctx, settle.Message{ID: fmt.Sprint(i), Body: []byte(cause)}))
	}
	errs = append(errs, orders.WaitEmpty(ctx), rt.Shutdown(ctx), <-done)
	return broker, sub, errors.Join(errs...)
}

func ids(letters []*deadletter.Letter) string {
	var all []string
	for _, l := range letters {
		all = append(all, l.Message.ID)
	}
	return strings.Join(all, " ")
}

// forwards is a queue that can only list its dead letters oldest first.
type forwards struct{ deadletter.Queue }

func (f forwards) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	if query.Newest {
		return errors.ErrUnsupported
	}
	return f.Queue.Walk(ctx, query, visit)
}

func TestNewestFirstOnABrokerThatShowsTheOldestFirst(t *testing.T) {
	_, sub := brokerWithDeadLetters(t, "a", "b", "a", "a", "b", "a", "a")
	q, err := deadletter.Of(sub)
	require.NoError(t, err)
	for _, q := range []deadletter.Queue{q, forwards{q}} {
		query := deadletter.Query{Newest: true, Limit: 2, Filter: deadletter.Filter{Cause: "a"}}
		for _, want := range []string{"6 5", "3 2", "0"} {
			letters, next, err := deadletter.List(t.Context(), q, query)
			require.NoError(t, err)
			assert.Equal(t, want, ids(letters))
			assert.Equal(t, want == "0", next == "")
			query.After = next
		}
	}
	_, _, err = deadletter.List(t.Context(), forwards{q}, deadletter.Query{Newest: true, After: "gone"})
	assert.ErrorIs(t, err, deadletter.ErrNotFound)
}

func TestRefusalsAreCountedAndTheFirstAreKept(t *testing.T) {
	broker, sub := brokerWithDeadLetters(t, make([]string, 250)...)
	broker.FailPublish = func(string, settle.Message) error { return errors.New("full") }
	q, err := deadletter.Of(sub)
	require.NoError(t, err)
	calls := 0
	r, err := deadletter.Redrive(t.Context(), q, deadletter.Filter{}, deadletter.Options{Progress: func(r deadletter.Result) {
		calls++
		assert.Equal(t, calls, r.Done+r.Refused)
	}})
	require.NoError(t, err)
	assert.Equal(t, 250, r.Refused)
	assert.Equal(t, 250, calls)
	require.Len(t, r.Refusals, 100)
	assert.EqualError(t, r.Refusals[0].Err, "full")
	assert.Equal(t, 250, broker.Queue("orders.dead").Len())
}

func TestNoIDsMeanNoLetters(t *testing.T) {
	broker, sub := brokerWithDeadLetters(t, "a")
	q, err := deadletter.Of(sub)
	require.NoError(t, err)
	r, err := deadletter.Delete(t.Context(), q, deadletter.Filter{IDs: []string{}}, deadletter.Options{})
	require.NoError(t, err)
	assert.Zero(t, r.Done)
	assert.Equal(t, 1, broker.Queue("orders.dead").Len())
}

func TestOnlyThose(t *testing.T) {
	broker, sub := brokerWithDeadLetters(t, "a", "ab", "a", "ab")
	q, err := deadletter.Of(sub)
	require.NoError(t, err)
	exactly := deadletter.Filter{Cause: "a", Only: func(l *deadletter.Letter) bool { return l.Cause == "a" }}
	r, err := deadletter.Delete(t.Context(), q, exactly, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, 2, r.Done)
	assert.Equal(t, 2, broker.Queue("orders.dead").Len())
}

func TestToAnotherPlace(t *testing.T) {
	broker, sub := brokerWithDeadLetters(t, "a")
	require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), settle.Message{ID: "other"}))
	q, err := deadletter.Of(sub)
	require.NoError(t, err)
	r, err := deadletter.Redrive(t.Context(), q, deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, 1, r.Done)
	require.Len(t, r.Refusals, 1)
	assert.ErrorContains(t, r.Refusals[0].Err, "name a destination")
	r, err = deadletter.Redrive(t.Context(), q, deadletter.Filter{}, deadletter.Options{To: "elsewhere"})
	require.NoError(t, err)
	assert.Equal(t, 1, r.Done)
	assert.Equal(t, "other", broker.Queue("elsewhere").Messages()[0].ID)
}

func TestOfASubscriptionWithoutDeadLetters(t *testing.T) {
	var broker settlemem.Broker
	var rt settle.Runtime
	_, err := deadletter.Of(rt.Handle(broker.Queue("orders"), nil, settle.Options{}))
	assert.ErrorContains(t, err, "Options.DeadLetter is empty")
	_, err = deadletter.Of(rt.Handle(struct{ settle.Source }{broker.Queue("orders")}, nil, settle.Options{DeadLetter: "dead"}))
	assert.ErrorIs(t, err, errors.ErrUnsupported)
}

func TestMatch(t *testing.T) {
	at := time.Now()
	l := &deadletter.Letter{ID: "1", Cause: "a timeout", Source: `queue "orders"`, To: "orders", At: at}
	for _, c := range []struct {
		filter deadletter.Filter
		want   bool
	}{
		{deadletter.Filter{}, true},
		{deadletter.Filter{IDs: []string{"1", "2"}, Cause: "timeout", From: "orders", Since: at, Until: at.Add(1)}, true},
		{deadletter.Filter{IDs: []string{"2"}}, false},
		{deadletter.Filter{Cause: "Timeout"}, false},
		{deadletter.Filter{From: `queue "orders"`}, true},
		{deadletter.Filter{From: "order"}, false},
		{deadletter.Filter{Since: at.Add(1)}, false},
		{deadletter.Filter{Until: at}, false},
	} {
		assert.Equal(t, c.want, c.filter.Match(l), "%+v", c.filter)
	}
	l.At = time.Time{}
	assert.False(t, (&deadletter.Filter{Since: at}).Match(l))
	assert.False(t, (&deadletter.Filter{Until: at}).Match(l))
}
