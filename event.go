package settle

import (
	"errors"
	"fmt"
	"maps"
	"slices"
)

// This file implements custom events, which complete a message in place of an ack.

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
