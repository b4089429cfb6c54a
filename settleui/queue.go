package settleui

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/deadletter"
)

// deadLetters returns the dead-letter queue of a registration.
func (h *handler) deadLetters(reg registration) (deadletter.Queue, error) {
	q, err := deadletter.Of(reg.Subscription)
	return checkedQueue{q, h.allowLive}, err
}

// checkedQueue applies Options.AllowLive, and explains a live queue in the UI's terms.
type checkedQueue struct {
	deadletter.Queue
	allowLive bool
}

// Walk implements [deadletter.Queue].
func (q checkedQueue) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	query.AllowLive = q.allowLive
	err := q.Queue.Walk(ctx, query, visit)
	if live, ok := errors.AsType[*deadletter.LiveQueueError](err); ok {
		return fmt.Errorf("%s is a live queue, not a dead-letter queue: %s; correct the subscription's Options.DeadLetter, or set settleui.Options.AllowLive", live.Queue, live.Reason)
	}
	return err
}
