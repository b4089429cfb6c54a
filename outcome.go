package settle

import (
	"errors"
	"fmt"
	"maps"
	"slices"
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

// DeadLetter moves the message to the dead-letter queue immediately, whatever its attempt; see
// [Options].DeadLetter. The cause is logged, observed, and stored with the dead letter if the backend
// supports that.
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

// Args are the named arguments of an [Event]. A value may be anything that database/sql accepts: a
// string, bytes, a number, a bool, a time, nil or a driver.Valuer.
type Args map[string]any

// Event completes the message with a custom event. On a queue table, the event's SQL runs instead
// of the ack; see Events in sqlq.Table. Like [Ack], it also applies on the last attempt. args may
// be nil and must not be modified afterwards.
//
// An unknown name or invalid arguments count as a failed attempt with the cause [ErrNoEvent]. So
// does any event on a backend without events, such as RabbitMQ or Pulsar, unless [Outcome.Or] sets
// a fallback.
func Event(name string, args Args) Outcome {
	return Outcome{kind: outcomeEvent, payload: &NamedEvent{Name: name, Args: args}}
}

// Or sets the fallback of an [Event] for backends without custom events. It returns any other
// outcome unchanged.
//
//	return settle.Event("archived", settle.Args{"reason": reason}).Or(settle.Ack())
func (o Outcome) Or(standIn Outcome) Outcome {
	if event := o.Event(); event != nil {
		o.payload = &NamedEvent{Name: event.Name, Args: event.Args, fallback: standIn}
	}
	return o
}

// NamedEvent holds the name and arguments of an [Event].
type NamedEvent struct {
	Name string
	Args Args

	fallback Outcome // the zero Outcome if there is none
}

// Event returns the name and arguments if the outcome is an [Event], and otherwise nil. Use it in
// middleware and in handler tests.
func (o Outcome) Event() *NamedEvent {
	event, _ := o.payload.(*NamedEvent)
	return event
}

// At resolves the outcome for d. An [Event] that the source of d does not define becomes its
// fallback or a failure. Any other outcome is returned unchanged. Use it in middleware that needs
// the effective outcome.
func (o Outcome) At(d *Delivery) Outcome {
	if o.kind != outcomeEvent {
		return o
	}
	var events map[string]func(Args) error
	if d.state.sess != nil {
		events = d.state.sess.traits.Events
	}
	return o.resolveEvent(events)
}

// resolveEvent returns the effective outcome on a source that defines the given events. events is
// nil if the source does not support events.
func (o Outcome) resolveEvent(events map[string]func(Args) error) Outcome {
	if o.kind != outcomeEvent {
		return o
	}
	event := o.Event()
	check, known := events[event.Name]
	var why error
	switch {
	case known:
		if why = check(event.Args); why == nil {
			return o
		}
	case events != nil:
		why = fmt.Errorf("the defined events are %q", slices.Sorted(maps.Keys(events)))
	case event.fallback.kind != outcomeNone:
		return event.fallback.resolveEvent(nil)
	default:
		why = errors.New("only queue tables have events; set a fallback, such as Event(...).Or(Ack())")
	}
	return Outcome{payload: fmt.Errorf("%w: %q: %w", ErrNoEvent, event.Name, why)} // a zero outcome with a cause
}

// minSnooze keeps a handler that always snoozes from spinning.
const minSnooze = 10 * time.Millisecond

// Snooze asks for redelivery after d without reporting a failure. It spends no attempt, does not
// affect the circuit breaker, and is counted separately from retries. A d below 10 ms counts as
// 10 ms.
//
// The message waits wherever a [RetryAfter] would. If the queue cannot delay a message for that
// long, the message is redelivered earlier. MaxAttempts does not limit snoozes; to limit them, read
// [Delivery].Snoozes or set [Message].Expires.
//
// If the source does not set [Traits].Snoozes, the runtime holds the message in memory for d and
// then releases it.
func Snooze(d time.Duration) Outcome {
	return Outcome{kind: outcomeSnooze, delay: max(d, minSnooze)}
}

// SnoozeError is the error form of [Snooze], for handlers that return an error. [Backoff.Outcome]
// converts it, also when it is wrapped.
type SnoozeError struct {
	Delay time.Duration
}

func (e *SnoozeError) Error() string { return fmt.Sprintf("settle: snoozed for %v", e.Delay) }
