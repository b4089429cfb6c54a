package settle

import (
	"errors"
	"fmt"
	"maps"
	"slices"
)

// This file is about events of a service's own: ends of a message beside an ack, a drop and a dead letter.

// Args are the arguments of an [Event] by name. A value is what database/sql takes: text, bytes, a number, a bool,
// a time, nil, or a driver.Valuer.
type Args map[string]any

// Event says that the message was processed and ends by an event of the service's own. Queue tables have such events: each is SQL that
// runs in the place of an ack's, see Events of sqlq.Table. It is an end as [Ack] is one, also at the cap. args may be nil, and must not be
// changed afterwards.
//
// A name or arguments that the table does not know are a failure that is counted: its cause is [ErrNoEvent]. So is any event where there
// are none, as on RabbitMQ and Pulsar, unless [Outcome.Or] says what stands in for it.
func Event(name string, args Args) Outcome {
	return Outcome{kind: outcomeEvent, with: &NamedEvent{Name: name, Args: args}}
}

// Or returns an [Event] with the outcome that stands in for it where there are no events of one's own. Any other outcome stays as it is.
//
//	return settle.Event("archived", settle.Args{"reason": reason}).Or(settle.Ack())
func (o Outcome) Or(standIn Outcome) Outcome {
	if event := o.Event(); event != nil {
		o.with = &NamedEvent{Name: event.Name, Args: event.Args, standIn: standIn}
	}
	return o
}

// NamedEvent is what an [Event] was made with.
type NamedEvent struct {
	Name string
	Args Args

	standIn Outcome // the zero Outcome: none
}

// Event returns what the outcome was made with if that is an [Event], else nil. It is for middleware and for tests of handlers.
func (o Outcome) Event() *NamedEvent {
	event, _ := o.with.(*NamedEvent)
	return event
}

// At returns what the outcome comes to for d: an [Event] that the place of d does not have is its stand-in or a failure. Any
// other outcome is itself. It is for middleware that has to know how a message ends.
func (o Outcome) At(d *Delivery) Outcome {
	if o.kind != outcomeEvent {
		return o
	}
	var events map[string]func(Args) error
	if d.work.sess != nil {
		events = d.work.sess.traits.Events
	}
	return o.among(events)
}

// among is what an outcome comes to in a place with these events; nil: it is no place for them.
func (o Outcome) among(events map[string]func(Args) error) Outcome {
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
		why = fmt.Errorf("it is none of %q", slices.Sorted(maps.Keys(events)))
	case event.standIn.kind != outcomeNone:
		return event.standIn.among(nil)
	default:
		why = errors.New("only queue tables have events; say what to do elsewhere, such as Event(...).Or(Ack())")
	}
	return Outcome{with: fmt.Errorf("%w: %q: %w", ErrNoEvent, event.Name, why)} // it decides nothing
}
