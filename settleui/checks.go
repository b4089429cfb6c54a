package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/display"
)

// The overrides that the UI names for deadletter.ErrMayLoseData. Viewing a page has none of its own,
// because browsers repeat and prefetch GET requests.
const (
	viewOverride   = "use the settle command with -allow-loss"
	changeOverride = `tick "Allow data loss" when you confirm the action`
)

// checkedQueue applies Options.AllowLive, and explains the checks of package deadletter in the UI's
// terms.
type checkedQueue struct {
	deadletter.Queue
	allowLive bool
	risk      *error // see reportingRisk
}

// reportingRisk returns a queue whose walks store in risk why the redrive of a visited dead letter
// could lose data.
func (q checkedQueue) reportingRisk(risk *error) checkedQueue {
	q.risk = risk
	return q
}

// CanEdit implements [deadletter.Editor].
func (q checkedQueue) CanEdit() bool { return deadletter.CanEdit(q.Queue) }

// Walk implements [deadletter.Queue].
func (q checkedQueue) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	query.AllowLive = q.allowLive
	if q.risk != nil {
		query.OnRisk = func(_ *deadletter.Letter, err error) { *q.risk = explainLoss(err, changeOverride) }
	}
	override := viewOverride
	if done := query.Done; done != nil {
		override = changeOverride
		query.Done = func(l *deadletter.Letter, err error) { done(l, explainLoss(err, changeOverride)) }
	}
	err := q.Queue.Walk(ctx, query, visit)
	if live, ok := errors.AsType[*deadletter.LiveQueueError](err); ok {
		return fmt.Errorf("%s is a live queue, not a dead-letter queue: %s; correct the subscription's Options.DeadLetter, or set settleui.Options.AllowLive", live.Queue, live.Reason)
	}
	return explainLoss(err, override)
}

// lossError is deadletter.ErrMayLoseData in the UI's terms.
type lossError string

func (e lossError) Error() string { return string(e) }

// explainLoss makes an error that matches deadletter.ErrMayLoseData name the given override.
func explainLoss(err error, override string) error {
	if !errors.Is(err, deadletter.ErrMayLoseData) {
		return err
	}
	return lossError(display.WithOverride(err, override))
}

// allowsLoss reports whether the form of a POST accepts the risk of data loss. It ignores the address,
// so that no link can do so.
func allowsLoss(r *http.Request) bool { return r.PostFormValue("allow-loss") == "on" }
