package schema

import "github.com/settlemq/settle"

// This file maps a verdict to the event that applies it. [ChangeFor] in statements.go returns the
// columns that each event sets.

// Event is a kind of settlement as it is written to a row.
type Event uint8

const (
	EventAck Event = iota
	EventDrop
	EventRetry
	EventRetryAfter
	EventDeadLetter
	EventRelease
	EventFree          // released, with the attempt counted
	EventSnooze        // released until a time, and counted as a snooze
	EventDefer         // released until a time
	EventRetryInPlace  // a delayed retry that keeps its position in a FIFO queue
	EventSnoozeInPlace // a snooze that does
	EventCount
)

var eventNames = [EventCount]string{"Ack", "Drop", "Retry", "RetryAfter", "DeadLetter", "Release", "free", "snooze", "defer", "retry in place", "snooze in place"}

// Refunds reports whether the event returns the row to the queue without spending an attempt.
func (e Event) Refunds() bool {
	return e == EventRelease || e == EventSnooze || e == EventDefer || e == EventSnoozeInPlace
}

// EventFor maps a verdict to the event that applies it. discard is Registration.NoDeadLetter.
func EventFor(v settle.Verdict, discard bool) Event {
	switch v.Action {
	case settle.ActionAck, settle.ActionEvent:
		return EventAck
	case settle.ActionDrop:
		return EventDrop
	case settle.ActionRetry:
		if v.Delay > 0 {
			return EventRetryAfter
		}
		return EventRetry
	case settle.ActionDeadLetter:
		if discard {
			return EventDrop
		}
		return EventDeadLetter
	case settle.ActionSnooze:
		switch {
		case !v.Deferred:
			return EventSnooze
		case v.Delay > 0:
			return EventDefer
		}
		return EventRelease
	default:
		return EventRelease
	}
}
