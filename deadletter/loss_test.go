package deadletter_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/deadletter"
)

// lossyReads is a queue that rejects every walk without Filter.AllowLoss.
type lossyReads struct{ deadletter.Queue }

func (lossyReads) CanEdit() bool { return true }

func (q lossyReads) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	if !query.AllowLoss {
		return deadletter.ErrMayLoseData
	}
	return q.Queue.Walk(ctx, query, visit)
}

func TestAllowLoss_ReachesEveryWalk(t *testing.T) {
	ctx := t.Context()
	for name, call := range map[string]func(deadletter.Queue, deadletter.Filter) error{
		"List": func(q deadletter.Queue, f deadletter.Filter) error {
			_, _, err := deadletter.List(ctx, forwards{q}, deadletter.Query{Filter: f, Newest: true})
			return err
		},
		"Search": func(q deadletter.Queue, f deadletter.Filter) error {
			_, err := deadletter.Search(ctx, forwards{q}, deadletter.Query{Filter: f, Newest: true}, 0)
			return err
		},
		"Redrive": func(q deadletter.Queue, f deadletter.Filter) error {
			_, err := deadletter.Redrive(ctx, q, f, deadletter.Options{})
			return err
		},
		"Delete": func(q deadletter.Queue, f deadletter.Filter) error {
			_, err := deadletter.Delete(ctx, q, f, deadletter.Options{})
			return err
		},
		"RedriveEdited": func(q deadletter.Queue, f deadletter.Filter) error {
			return deadletter.RedriveEdited(ctx, q, "1", deadletter.Edit{AllowLoss: f.AllowLoss})
		},
	} {
		broker, _ := brokerWithDeadLetters(t, "timeout")
		q := deadletter.Guard(lossyReads{broker.Queue("orders").DeadLetters("orders.dead")}, "orders.dead")
		assert.ErrorIs(t, call(q, deadletter.Filter{}), deadletter.ErrMayLoseData, name)
		assert.Equal(t, 1, broker.Queue("orders.dead").Len(), name)
		assert.NoError(t, call(q, deadletter.Filter{AllowLoss: true}), name)
	}
}

// lossyRedrives is a queue that reports a risk for every redrive to "orders".
type lossyRedrives struct{ deadletter.Queue }

func (q lossyRedrives) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	return q.Queue.Walk(ctx, query, func(l *deadletter.Letter) deadletter.Action {
		action := visit(l)
		if query.OnRisk != nil && l.To == "orders" {
			query.OnRisk(l, deadletter.ErrMayLoseData)
		}
		return action
	})
}

func TestDryRun_ReportsRiskOfRedrive(t *testing.T) {
	broker, _ := brokerWithDeadLetters(t, "timeout")
	q := deadletter.Guard(lossyRedrives{broker.Queue("orders").DeadLetters("orders.dead")}, "orders.dead")
	_, err := deadletter.Redrive(t.Context(), q, deadletter.Filter{}, deadletter.Options{DryRun: true})
	require.ErrorIs(t, err, deadletter.ErrMayLoseData)
	_, err = deadletter.Redrive(t.Context(), q, deadletter.Filter{}, deadletter.Options{DryRun: true, To: "replays"})
	assert.NoError(t, err)
	_, err = deadletter.Delete(t.Context(), q, deadletter.Filter{}, deadletter.Options{DryRun: true})
	assert.NoError(t, err)
}

// announcing is a queue that records the destination that each walk announces.
type announcing struct {
	deadletter.Queue
	destinations []string
}

func (q *announcing) Walk(_ context.Context, query deadletter.Query, _ func(*deadletter.Letter) deadletter.Action) error {
	if query.Destination != nil {
		q.destinations = append(q.destinations, query.Destination(&deadletter.Letter{To: "orders"}))
	}
	return nil
}

func TestSendBack_AnnouncesDestination(t *testing.T) {
	q := new(announcing)
	for _, o := range []deadletter.Options{{}, {To: "replays"}, {To: "unused", DryRun: true}} {
		_, err := deadletter.Redrive(t.Context(), q, deadletter.Filter{}, o)
		require.NoError(t, err)
		_, err = deadletter.Delete(t.Context(), q, deadletter.Filter{}, o)
		require.NoError(t, err)
	}
	assert.Equal(t, []string{"orders", "replays"}, q.destinations)
}

func TestList_RejectsNegativeLimit(t *testing.T) {
	broker, _ := brokerWithDeadLetters(t, "timeout")
	_, _, err := deadletter.List(t.Context(), broker.Queue("orders").DeadLetters("orders.dead"), deadletter.Query{Limit: -1})
	assert.ErrorContains(t, err, "limit -1 is negative")
}
