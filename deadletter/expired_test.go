package deadletter_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// withExpiries is a queue whose dead letters with the cause "expired" have expired, as on RabbitMQ.
type withExpiries struct{ deadletter.Queue }

func (withExpiries) CanEdit() bool { return true }

func (q withExpiries) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	return q.Queue.Walk(ctx, query, func(l *deadletter.Letter) deadletter.Action {
		l.Expired = l.Cause == "expired"
		return visit(l)
	})
}

func TestRedrive_LeavesExpiredMessagesUnlessTheirCauseIsSelected(t *testing.T) {
	for name, c := range map[string]struct {
		filter  deadletter.Filter
		options deadletter.Options
		want    deadletter.Result
		left    int
	}{
		"all":              {want: deadletter.Result{Done: 1, Expired: 1}, left: 1},
		"dry run":          {options: deadletter.Options{DryRun: true}, want: deadletter.Result{Done: 1, Expired: 1}, left: 2},
		"by ID":            {filter: deadletter.Filter{IDs: []string{"1"}}, want: deadletter.Result{Expired: 1}, left: 2},
		"to the origin":    {options: deadletter.Options{To: "orders"}, want: deadletter.Result{Done: 1, Expired: 1}, left: 1},
		"to another queue": {options: deadletter.Options{To: "archive"}, want: deadletter.Result{Done: 2}},
		"by cause":         {filter: deadletter.Filter{Cause: "expired"}, want: deadletter.Result{Done: 1}, left: 1},
		"allowed":          {filter: deadletter.Filter{AllowExpired: true}, want: deadletter.Result{Done: 2}},
	} {
		t.Run(name, func(t *testing.T) {
			broker, _ := brokerWithDeadLetters(t, "expired", "timeout")
			got, err := deadletter.Redrive(t.Context(), withExpiries{broker.Queue("orders").DeadLetters("orders.dead")}, c.filter, c.options)
			require.NoError(t, err)
			assert.Equal(t, c.want, got)
			assert.Equal(t, c.left, broker.Queue("orders.dead").Len())
		})
	}
}

func TestExpiredMessage_IsDeletedButNotEdited(t *testing.T) {
	broker, _ := brokerWithDeadLetters(t, "expired")
	q := withExpiries{broker.Queue("orders").DeadLetters("orders.dead")}
	require.ErrorIs(t, deadletter.RedriveEdited(t.Context(), q, "1", deadletter.Edit{}), settle.ErrExpired)
	got, err := deadletter.Delete(t.Context(), q, deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, deadletter.Result{Done: 1}, got)
}
