package deadletter

import (
	"context"
	"fmt"
	"regexp"
)

// LiveQueueError reports that a queue holds messages for consumers, not dead letters. No live
// message was changed. Filter.AllowLive overrides the check.
type LiveQueueError struct {
	Queue  string // the Name of the queue
	Reason string // the evidence, such as `message "7" was never dead-lettered`
}

func (e *LiveQueueError) Error() string {
	return fmt.Sprintf("%s: live queue, not a dead-letter queue: %s; use the name in Options.DeadLetter, or set Filter.AllowLive", e.Queue, e.Reason)
}

// LiveChecker is implemented by a [Queue] that can recognize a live queue without reading its
// messages. [Guard] calls it before each walk.
type LiveChecker interface {
	// CheckLive returns the evidence that the queue is live, such as `it has the dead-letter queue
	// "orders.dead"`, or "" if there is none.
	CheckLive(ctx context.Context) (reason string, err error)
}

// Guard wraps a backend's queue with the behaviour that all backends share. Backends call it in
// their DeadLetters method, passing on the name that the method was given.
//
// The returned queue fails with a [*LiveQueueError] if q is a [LiveChecker] that finds the queue
// live, or when the walk reaches a message with Letter.Live set. Both checks are skipped if
// Filter.AllowLive is set, or if the last word of name is "dead", "dlq" or "dead-letter(s)", as in
// "orders.dead" and "orders-DLQ".
//
// The returned queue also sets Letter.Size and applies Query.Preview, if q has not done so.
func Guard(q Queue, name string) Queue {
	return &guard{Queue: q, trusted: IsQueueName(name)}
}

// IsQueueName reports whether name follows the convention for dead-letter queues: its last word is
// "dead", "dlq" or "dead-letter(s)", in any case.
func IsQueueName(name string) bool { return deadName.MatchString(name) }

var deadName = regexp.MustCompile(`(?i)(^|[^\pL\pN])(dlq|dead([-_.]?letters?([-_.]?queue)?)?)$`)

type guard struct {
	Queue
	trusted bool // the name says that it holds dead letters
}

// CanEdit implements [Editor].
func (g *guard) CanEdit() bool { return CanEdit(g.Queue) }

// Walk implements [Queue].
func (g *guard) Walk(ctx context.Context, query Query, visit func(*Letter) Action) error {
	if err := query.check(g); err != nil {
		return err
	}
	query.stopAtLive = !g.trusted && !query.AllowLive
	if checker, ok := g.Queue.(LiveChecker); ok && query.stopAtLive {
		reason, err := checker.CheckLive(ctx)
		if err != nil {
			return err
		}
		if reason != "" {
			return &LiveQueueError{Queue: g.Name(), Reason: reason}
		}
	}
	preview := query.Preview
	if query.readsBody() {
		query.Preview = 0 // the filter needs whole bodies
	}
	var live error
	err := g.Queue.Walk(ctx, query, func(l *Letter) Action {
		if query.stopAtLive && l.Live {
			live = &LiveQueueError{Queue: g.Name(), Reason: fmt.Sprintf("message %q was never dead-lettered", l.ID)}
			return ActionStop
		}
		short := truncated(l, preview)
		action := visit(short)
		l.To = short.To
		return action
	})
	if err == nil {
		err = live
	}
	return err
}
