package app

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/inbox"
)

// Consume handles the messages of a source with the app's defaults. Get the source from the Jobs method
// of a RabbitMQ, Kafka or Pulsar broker. For typed jobs, pass Router.Handler() as the handler.
//
// For a queue of the app's table, prefer [App.Queue]. Consume deletes finished jobs only if KeepCompleted or
// KeepDead is set, in [Config] or as an option, and the queue has no Retention of its own in the runtime.
//
// The dead-letter queue is the queue's name followed by ".dead", unless the source names another with
// a method DeadLetterName. Consume may be called while the app runs. Errors are returned by Run, or
// logged if it has begun; see [settle.Runtime.Handle]. The result offers pausing and removal, and may be
// ignored.
func (b *Base) Consume(source settle.Source, workers int, handler settle.Handler, options ...Option) *settle.Subscription {
	return b.consume(source, workers, defaultTimeout, options, handler, func(o settle.Options) *settle.Subscription {
		return b.Runtime.Handle(source, handler, o)
	})
}

// ConsumeTx is like [Base.Consume] for a handler that runs in a transaction of an inbox, so that its
// writes commit once per message. Pass the inbox's Migrations to [App.Migrate].
func ConsumeTx[Q Queue, Tx any](a *App[Q], source settle.Source, workers int, box *inbox.Box[Tx],
	handler func(context.Context, Tx, *settle.Delivery) settle.Outcome, options ...Option,
) *settle.Subscription {
	return a.consume(source, workers, a.txTimeout(), options, handler, func(o settle.Options) *settle.Subscription {
		return box.Handle(a.Runtime, source, handler, o)
	})
}

// consume registers the handler of a source, and its retention if it is a queue of the app's table.
func (b *Base) consume(source settle.Source, workers int, timeout time.Duration, options []Option, handler any, register registerFunc) *settle.Subscription {
	keep := b.ownTable.explicitAges(source)
	s, err := resolve(source, workers, defaults{timeout: timeout, keep: keep}, options)
	if err != nil {
		return b.fail(source, err)
	}
	return b.subscribe(s, handler, func(o settle.Options) *settle.Subscription {
		sub := register(o)
		if keep != nil {
			b.ownTable.retain(source.(Queue), sub, s)
		}
		return sub
	})
}

// fail returns a subscription that ends with err, as for the options that the runtime validates.
func (b *Base) fail(source settle.Source, err error) *settle.Subscription {
	if source != nil {
		source = invalidSource{source, err}
	}
	unreachable := func(context.Context, *settle.Delivery) settle.Outcome { return settle.Retry(err) }
	return b.Runtime.Handle(source, unreachable, settle.Options{})
}

type invalidSource struct {
	settle.Source
	err error
}

func (s invalidSource) Check(settle.Registration) error { return s.err }

// registerFunc adds a handler to the runtime.
type registerFunc func(settle.Options) *settle.Subscription

var errLane = errors.New("isolating a message would break the order of its Lane")

// subscribe registers the handler, and logs its settings once its source is open.
func (b *Base) subscribe(s *settings, handler any, register registerFunc) *settle.Subscription {
	var notIsolated error // why the default MaxCrashes cannot apply; set before the source is open
	o := s.Options
	switch {
	case s.explicitCrashes:
	case o.Lane != nil:
		o.MaxCrashes = 0
		notIsolated = errLane
	default:
		o.OnMaxCrashesUnsupported = func(reason error) {
			notIsolated = reason
			if s.OnMaxCrashesUnsupported != nil {
				s.OnMaxCrashesUnsupported(reason)
			}
		}
	}
	sub := register(o)
	b.noteConsumer(sub.Source(), s)
	b.duringRun(func() {
		if sub.WaitOpen(context.Background()) != nil {
			return // the runtime reports the error
		}
		b.ownTable.warnOfMissingRetention(sub)
		b.logSettings(s, notIsolated)
		b.warnOfLongTimeouts(s, hook.RoutesOf(handler))
	})
	return sub
}
