package settle

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync/atomic"

	"github.com/settlemq/settle/internal/hook"
)

// Middleware wraps a Handler, for example to add tracing, logging or deduplication.
type Middleware func(Handler) Handler

// BatchMiddleware wraps a BatchHandler. Use [Delivery.Context] for values that belong to one
// delivery.
type BatchMiddleware func(BatchHandler) BatchHandler

// PublishFunc publishes messages to a destination, with the semantics of [Publisher].
type PublishFunc func(ctx context.Context, to Place, msgs []Message) error

// PublishMiddleware wraps publishing, for example to add tracing, a signature or a tenant header.
// Set it in the configuration of a broker or database. It then sees every message published there,
// including those in transactions, in an outbox, and requests and replies. It does not see the
// copies that a source makes for retries and dead letters.
//
// Middleware may modify the elements of msgs, but not the contents of their Headers and Body;
// replace those instead (see [Headers.Clone]). It must pass the same number of messages to next, in
// the same order. It may call next more than once or not at all. [PublishErrors] returns the result
// for each message. If you use job batches, see [IsDryRun].
type PublishMiddleware func(next PublishFunc) PublishFunc

// IsDryRun reports whether a [PublishMiddleware] was called with messages that will not be published.
// Creating a job batch makes such a call, to store the headers of its completion jobs. Middleware
// should change the messages and call next as usual, but should not log, count or retry the call.
//
// In a dry run, next cancels ctx and returns a [Permanent] error that matches [context.Canceled]. The
// batch is still created. If the middleware calls next again, that call returns nil.
//
// If the middleware passes the messages to another publisher, with a context that has the values of
// ctx, that call stores nothing and returns nil. Messages of other types are published as usual.
func IsDryRun(ctx context.Context) bool { return hook.IsDryRun(ctx) }

var errMixedDryRun = Permanent(errors.New("settle: a PublishMiddleware published the completion jobs of a dry run together with other messages, so none was stored; skip the dry run with settle.IsDryRun"))

// withholdDryRun reports whether msgs must not be published, because they include a message of the dry
// run that ctx belongs to. err is then the result of the publish.
func withholdDryRun(ctx context.Context, msgs []Message) (withhold bool, err error) {
	run := hook.DryRunFrom(ctx)
	if run == nil {
		return false, nil
	}
	copies := 0
	for i := range msgs {
		if run.Has(msgs[i].Type, msgs[i].Body) {
			copies++
		}
	}
	if copies > 0 && copies < len(msgs) {
		return true, errMixedDryRun
	}
	return copies > 0, nil
}

// Place identifies a queue or destination, in parts that are suitable as metric labels.
type Place struct {
	// Broker is the backend: rabbitmq, kafka, pulsar, postgres, mysql, sqlite or memory.
	Broker string
	// Exchange is the exchange of a RabbitMQ publisher. It is empty for the default exchange and
	// for other backends.
	Exchange string
	// Queue is the queue, the topic, or the table and group, such as jobs/emails. With an Exchange,
	// it is the routing key. Message.To overrides it.
	Queue string
	// Subscription is the name of the Pulsar subscription or the Kafka consumer group.
	Subscription string
	// Schema is the schema or database of a table that names one.
	Schema string
	// Control replaces the default [Place.ControlName]. Sources fill it from their ControlName field.
	Control string
	// Broadcast is true if each instance of a service has its own queue or subscription under this name.
	Broadcast bool `json:"-"`
}

// chain applies the middleware so that the first of them is the outermost. H is a func type.
func chain[H any, M ~func(H) H](h H, mw []M) (H, error) {
	for i := len(mw) - 1; i >= 0; i-- {
		var panicked *PanicError
		guard(func() { h = mw[i](h) }, func(p *PanicError) { panicked = p })
		switch {
		case panicked != nil:
			return h, fmt.Errorf("middleware %d panicked while wrapping the handler: %v\n%s", i, panicked.Value, panicked.Stack)
		case reflect.ValueOf(h).IsNil():
			return h, fmt.Errorf("middleware %d returned no handler", i)
		}
	}
	return h, nil
}

// PublishThrough calls publish through the middleware, with the first element outermost. It is for
// implementers of [Publisher]. It does not modify msgs. If [IsDryRun] is true, call it even without
// middleware, because it withholds the messages of the dry run.
//
// A panic is returned as a [*PanicError]. If publish had already returned, [PublishErrors] still
// gives the result for each message. Middleware that returns nil, or panics while wrapping, causes
// a [*ConfigError].
func PublishThrough(ctx context.Context, all []PublishMiddleware, to Place, msgs []Message, publish PublishFunc) (err error) {
	if withhold, err := withholdDryRun(ctx, msgs); withhold {
		return err
	}
	n := len(msgs)
	passed := make([]Message, n) // a copy, so that msgs does not escape to the heap
	copy(passed, msgs)
	var answer atomic.Pointer[error] // the result of publish; nil until it returns
	next := PublishFunc(func(ctx context.Context, to Place, got []Message) error {
		if len(got) != n {
			return Permanent(fmt.Errorf("settle: a PublishMiddleware passed %d of %d messages to next; it must pass all of them", len(got), n))
		}
		err := publish(ctx, to, got)
		answer.Store(&err)
		return err
	})
	wrapping := len(all) - 1
	guard(func() {
		for ; wrapping >= 0; wrapping-- {
			if next = all[wrapping](next); next == nil {
				err = middlewareError(wrapping, "it returned nil", nil)
				return
			}
		}
		err = next(ctx, to, passed)
	}, func(p *PanicError) {
		p.publishing = true
		switch answer := answer.Load(); {
		case wrapping >= 0:
			err = middlewareError(wrapping, "it panicked while wrapping", p)
		case answer != nil:
			err = fmt.Errorf("%w; before that: %w", p, publishResults(*answer, n))
		default:
			err = p
		}
	})
	return err
}

// publishResults converts err to a PublishError, which lists no message if all were published.
func publishResults(err error, total int) *PublishError {
	all := &PublishError{Total: total}
	for i, err := range PublishErrors(err, total) {
		if err != nil {
			all.Failed = append(all.Failed, FailedMessage{Index: i, Err: err})
		}
	}
	return all
}

// middlewareError reports that PublishMiddleware n fails regardless of the messages.
func middlewareError(n int, reason string, err error) error {
	return &ConfigError{Source: "settle: publishing", Setting: fmt.Sprintf("Middleware[%d]", n), Reason: reason, Err: err, Fix: "always return a PublishFunc"}
}
