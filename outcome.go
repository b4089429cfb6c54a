package settle

import (
	"fmt"
	"time"
)

// Outcome is a handler's decision about a delivery. Create one with [Ack], [Drop], [Retry],
// [RetryAfter], [Snooze], [DeadLetter] or [Event]. The zero Outcome is retried with the cause
// [ErrNoOutcome] and the same backoff as a panic, so a forgotten branch in a handler counts toward
// MaxAttempts.
type Outcome struct {
	// The compiler keeps four words in registers. A fifth would add 20 ns to every return.
	kind    outcomeKind
	delay   time.Duration
	payload any // the *NamedEvent of an Event; otherwise the cause, or nil
}

type outcomeKind uint8

const (
	outcomeNone outcomeKind = iota
	outcomeAck
	outcomeDrop
	outcomeRetry
	outcomeRetryAfter
	outcomeDeadLetter
	outcomeEvent
	outcomeSnooze
	outcomePanic // set by the runtime: the handler panicked or called runtime.Goexit
)

// Ack acknowledges the message: it was processed and leaves the queue.
func Ack() Outcome { return Outcome{kind: outcomeAck} }

// Drop discards the message without dead-lettering it. On RabbitMQ, a dropped message still goes to
// the queue's own dead-letter exchange, if there is one. The cause is logged and observed, and may
// be nil.
func Drop(cause error) Outcome { return Outcome{kind: outcomeDrop, payload: cause} }

// Retry reports a failed attempt and asks for immediate redelivery. On the last attempt (see
// Options.MaxAttempts), the message is dead-lettered instead.
func Retry(cause error) Outcome { return Outcome{kind: outcomeRetry, payload: cause} }

// RetryAfter reports a failed attempt and asks for redelivery after d. The package documentation
// lists the cases in which the message can arrive earlier. If d is zero or negative, it equals
// [Retry]. On the last attempt, the message is dead-lettered immediately instead.
func RetryAfter(d time.Duration, cause error) Outcome {
	return Outcome{kind: outcomeRetryAfter, delay: max(d, 0), payload: cause}
}

// DeadLetter moves the message to the dead-letter queue immediately, whatever its attempt. Without
// Options.DeadLetter, the message is dropped. The cause is logged, observed, and stored with the
// dead letter if the backend supports that.
func DeadLetter(cause error) Outcome { return Outcome{kind: outcomeDeadLetter, payload: cause} }

// Action returns the action that the outcome requests before MaxAttempts is applied. It is
// [ActionRetry] for Retry, RetryAfter and the zero Outcome. Use it in middleware and in handler
// tests.
func (o Outcome) Action() Action {
	switch o.kind {
	case outcomeAck:
		return ActionAck
	case outcomeDrop:
		return ActionDrop
	case outcomeDeadLetter:
		return ActionDeadLetter
	case outcomeEvent:
		return ActionEvent
	case outcomeSnooze:
		return ActionSnooze
	default:
		return ActionRetry
	}
}

// Cause returns the error that the outcome was created with, or nil.
func (o Outcome) Cause() error {
	cause, _ := o.payload.(error)
	return cause
}

// validate resolves an event for d and probes the cause. A cause whose methods panic, such as a nil
// pointer in an error, then panics here as the handler's failure, and not in a settler.
func (o Outcome) validate(d *Delivery) Outcome {
	if o.kind == outcomeEvent {
		o = o.At(d)
	}
	if cause := o.Cause(); cause != nil {
		probeCause(cause, 0)
	}
	return o
}

// validateGuarded is like validate, but returns a panic as a failed outcome.
func (o Outcome) validateGuarded(d *Delivery) (c Outcome) {
	guard(func() {
		c = o.validate(d)
	}, func(p *PanicError) { c = Outcome{kind: outcomePanic, payload: p} })
	return c
}

// isTerminal reports whether the outcome completes the message, so that it is not redelivered.
func (o Outcome) isTerminal() bool {
	return o.kind == outcomeAck || o.kind == outcomeDrop || o.kind == outcomeDeadLetter || o.kind == outcomeEvent
}

// Delay returns the delay of a RetryAfter or a Snooze, and zero for every other outcome.
func (o Outcome) Delay() time.Duration { return o.delay }

// String returns the name of the outcome, followed by its cause if there is one.
func (o Outcome) String() string {
	var word string
	switch o.kind {
	case outcomeNone:
		word = "none"
	case outcomeAck:
		word = "ack"
	case outcomeDrop:
		word = "drop"
	case outcomeRetry:
		word = "retry"
	case outcomeRetryAfter:
		word = fmt.Sprintf("retry_after(%v)", o.delay)
	case outcomeSnooze:
		word = fmt.Sprintf("snooze(%v)", o.delay)
	case outcomeDeadLetter:
		word = "dead-letter"
	case outcomeEvent:
		word = "event " + o.Event().Name
	case outcomePanic:
		word = "panic"
	}
	if o.Cause() != nil {
		return word + ": " + o.Cause().Error()
	}
	return word
}
