// Package settle consumes messages and runs background jobs. A handler returns an [Outcome] (ack,
// drop, retry, retry after a delay, snooze or dead-letter), and settle applies it on RabbitMQ, on
// Apache Kafka, Apache Pulsar, or on a queue table in PostgreSQL, MySQL, MariaDB or SQLite.
//
// # Consuming
//
// A [Runtime] runs handlers. Register each handler on a queue, which the API calls a [Source], and
// call [Runtime.Run]:
//
//	rt := &settle.Runtime{}
//	rt.Handle(queue, settle.JSON(sendEmail), settle.Options{
//		Workers:     8,
//		MaxAttempts: 5,
//		DeadLetter:  "emails.dead",
//	})
//	err := rt.Run(ctx) // blocks until ctx is cancelled, then shuts down gracefully
//
// The queue comes from a backend package: rabbit, kafka, pulsar, sqlq/postgres, sqlq/mysql or
// sqlq/sqlite.
// Package settlemem has an in-memory broker for unit tests. The same handler works on all of them.
//
// # Handlers and outcomes
//
// A [Handler] receives a [Delivery] and returns an outcome. It never acknowledges a message itself.
// [JSON] decodes the body first:
//
//	func sendEmail(ctx context.Context, e Email, d *settle.Delivery) settle.Outcome {
//		switch err := deliver(ctx, e); {
//		case err == nil:
//			return settle.Ack()
//		case errors.Is(err, errNoSuchUser):
//			return settle.DeadLetter(err)
//		default:
//			return settle.RetryAfter(settle.Backoff{}.Delay(d.Attempt), err)
//		}
//	}
//
// [Backoff] computes exponential backoff with jitter. [FromError] adapts a function that returns an
// error, and [Runtime.HandleBatch] passes several messages to one call. A panic counts as a failed
// attempt, and a [Snooze] does not. Package job routes several typed jobs on one queue.
//
// # Retries and dead letters
//
// [Options].MaxAttempts limits how often a message is tried. When the last attempt fails, the
// message moves to the dead-letter queue (DLQ) named by [Options].DeadLetter, together with the
// cause. Package deadletter lists, redrives and deletes dead letters.
//
// # Publishing
//
// Every backend has a [Publisher]. Publish returns nil only after the broker has confirmed the
// messages or the database has committed them:
//
//	err := settle.PublishJSON(ctx, publisher, Email{To: "a@example.com"}, settle.Message{
//		Delay: time.Minute,
//	})
//
// Queue tables can also enqueue a job inside your own transaction. Package sqlq/outbox does the
// same for brokers, and package sqlq/schedule publishes periodic jobs. [Runtime.Add] runs the
// outbox relay and the scheduler together with the handlers.
//
// # Concurrency and flow control
//
// [Options].Workers sets the concurrency, and [Options].Prefetch bounds the messages in the
// process. [Options].Lane handles messages with the same key one at a time. [Rate] is a rate limit
// and [Breaker] is a circuit breaker. [Subscription.Pause] stops one subscription. All of these
// apply to one process. Package sqlq/control pauses and limits a queue across all processes.
//
// # Graceful shutdown
//
// When the context of Run is cancelled, the runtime stops receiving and releases prefetched
// messages to the broker. Running handlers have [Runtime].DrainTimeout to finish. This phase is
// called the drain.
//
// # Guarantees
//
// Delivery is at-least-once. A crash at any point can cause a duplicate but not a loss, so handlers
// should be idempotent. To apply a database change exactly once, use HandleTx of a database
// package, or package sqlq/inbox.
//
// Only the session that received a message can settle it. A session is one connection, channel or
// claim loop of a subscription; the runtime reopens it after a failure.
//
// A retry is not delivered before its delay has passed. There are three exceptions, each of which
// is logged and reported to observers: the delay was held in memory and the session or process
// ended; the queue does not support delays; or the delay is not below the queue's maximum.
//
// # Observability and extension
//
// [Runtime].Logger receives structured logs, and [Runtime.Status] returns the state of each
// subscription. Packages health, settleotel and settleui provide health checks, OpenTelemetry and a
// web UI. [Middleware], [PublishMiddleware] and [Observer] are the hooks for custom
// instrumentation.
//
// To add a backend, implement [Source] and [Consumer], and verify them with package settletest.
package settle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/gate"
	"github.com/settlemq/settle/internal/logs"
)

// A map of the implementation
//
// A Runtime has one Subscription per handler. A subscription owns the intake and the workers, and
// Subscription.run opens one session after another. A session wraps one Consumer, and owns the
// receivers, the settlers and the held deliveries.
//
// How a delivery is acked:
//
//  1. A receiver reserves prefetch capacity, calls Consumer.Receive (receiver.go) and queues the
//     delivery in the intake (intake.go). The delivery is now pending in its session.
//  2. A worker takes it and calls the handler (worker.go). decide converts the Outcome to a Verdict
//     (retry.go). The worker queues the delivery for settlement (settle_queue.go) and moves on. A
//     delay that the source cannot apply is first waited out in the process (holds.go).
//  3. A settler passes the queued verdicts to Consumer.Settle, which sends the ack (settler.go).
//  4. After a temporary error the delivery is held, and after a rejection it is parked (park.go).
//     Both lead back to step 3. Any other result resolves the delivery: it is reported (notify.go)
//     and no longer pending. If it was not settled, the broker redelivers the message.
//
// What a graceful stop does (drain.go):
//
//  1. session.stop ends the receivers, calls Consumer.Stop and then releases the deliveries that no
//     worker has started. Holds that would outlast the drain deadline are settled now. Messages
//     that the broker cannot take back safely are handled instead (stranded.go).
//  2. Running handlers finish, and their deliveries are settled as usual.
//  3. At the deadline, handler contexts are cancelled. After cancelGrace, worker.revoke takes the
//     deliveries from the handlers that still run and releases them. A handler that is past
//     Options.Timeout has failed its attempt instead. Run counts both in a DrainError.
//  4. session.close stops the settlers and calls Consumer.Close, which returns all unsettled
//     messages to the broker.
//
// Removing a subscription (execution.go) drains it in the same way, with its own deadline.
// A pause (pause.go) stops the session in the same way, but has no deadline and keeps the workers.
// A lost session can settle nothing: its handlers are cancelled, and open.go opens the next one.

// Runtime runs handlers on their sources. The zero value is ready to use. Run reads the exported
// fields once, when it starts.
type Runtime struct {
	// Logger receives the runtime's logs. Message bodies are never logged, and values are truncated
	// to 2,000 bytes. Services, inboxes and the Control use it too, unless they have their own. The
	// default is slog.Default().
	Logger *slog.Logger
	// Observer is notified of deliveries, settlements and notices. It may be nil.
	Observer Observer
	// DrainTimeout is how long running handlers and in-process delays may continue after the
	// context of Run is cancelled. Then handler contexts are cancelled, and one second later
	// unsettled messages are released. The default of 15 s leaves time to close the broker within
	// the 30 s grace period of Kubernetes. It must not be negative.
	DrainTimeout time.Duration
	// StartTimeout is how long Run tries to open all sources before it fails. Raise it for
	// thousands of queues. The default is 30 s. It must not be negative.
	StartTimeout time.Duration
	// FailFast makes Run drain and return when a source that was open fails with a [*ConfigError]
	// that is not temporary. By default, the runtime keeps reopening the source with exponential
	// backoff.
	FailFast bool
	// Middleware and BatchMiddleware wrap the handlers of all subscriptions, outside the middleware
	// in their Options.
	Middleware      []Middleware
	BatchMiddleware []BatchMiddleware
	// Control applies the pauses and limits that all processes share to every subscription. It may be
	// nil. See package sqlq/control.
	Control Control
	// StartEmpty lets Run start without handlers and services, for a program that registers them later.
	StartEmpty bool

	mu        sync.Mutex // guards the fields below
	subs      []*Subscription
	services  []*service
	observers []Observer // added by Observe
	execution *execution // nil until Run is called
	stopping  bool
	clock     *drainClock
	done      chan struct{} // closed when Run returns
	result    error         // set before done is closed
}

// Handle registers a handler on a source. Run reports invalid arguments. The returned Subscription
// offers pausing, status and removal, and may be ignored. Handle is safe for concurrent use.
//
// While the runtime runs, Handle opens the source in the background; see [Subscription.WaitOpen]. An
// unavailable server is retried indefinitely. An invalid configuration is logged and ends only this
// subscription, which fails [Runtime.Ready] until it is removed. After the shutdown has begun, the
// subscription ends without opening.
func (rt *Runtime) Handle(source Source, handler Handler, options Options) *Subscription {
	return rt.register(newSubscription(source, handler, nil, options))
}

// HandleBatch registers a batch handler on a source. It otherwise behaves like [Runtime.Handle].
func (rt *Runtime) HandleBatch(source Source, handler BatchHandler, options Options) *Subscription {
	sub := newSubscription(source, nil, handler, options)
	sub.isBatch = true
	return rt.register(sub)
}

func (rt *Runtime) register(sub *Subscription) *Subscription {
	sub.rt = rt
	rt.mu.Lock()
	defer rt.mu.Unlock()
	switch e := rt.execution; {
	case e == nil:
	case e.ctx.Err() != nil:
		sub.markEnded(nil)
		return sub
	default:
		sub.downSince = time.Now() // Ready tolerates the opening like an outage
		e.running.Go(func() { e.consume(sub, nil) })
	}
	rt.subs = append(rt.subs, sub)
	return sub
}

// Observe adds an observer in addition to Runtime.Observer. It panics if Run has been called.
func (rt *Runtime) Observe(o Observer) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.execution != nil {
		panic("settle: Observe was called after Run")
	}
	rt.observers = append(rt.observers, o)
}

// Run opens every source and calls handlers until ctx is cancelled or [Runtime.Shutdown] is called.
// It then drains: it stops receiving, releases prefetched messages, waits up to DrainTimeout for
// running handlers and short in-process delays, releases the remaining messages and closes the
// sessions.
//
// Run returns nil after a clean drain, and a [*DrainError] if work was unfinished. If a source
// cannot be opened at start, Run closes the other sources and returns all errors joined. It returns
// a [*ConfigError] immediately unless MayPass is set, and any other error after StartTimeout. After
// the start, a failed source is reopened indefinitely unless FailFast is set.
//
// Run may be called once. A second call returns [ErrRunning].
func (rt *Runtime) Run(ctx context.Context) error {
	rt.mu.Lock()
	if rt.execution != nil {
		rt.mu.Unlock()
		return ErrRunning
	}
	rt.init()
	e := &execution{
		rt: rt, logger: logs.For(context.Background(), rt.Logger), observers: slices.Clone(rt.observers),
		middleware: rt.Middleware, batchMiddleware: rt.BatchMiddleware, control: rt.Control, failFast: rt.FailFast,
		startTimeout: cmp.Or(rt.StartTimeout, defaultStartTimeout), started: make(chan struct{}),
	}
	if rt.Observer != nil {
		e.observers = slices.Insert(e.observers, 0, rt.Observer)
	}
	e.ctx, e.stop = context.WithCancel(logs.With(ctx, rt.Logger))
	if rt.stopping {
		e.stop()
	}
	rt.execution = e
	subs := slices.Clone(rt.subs)
	services := slices.Clone(rt.services)
	rt.mu.Unlock()
	defer close(rt.done)
	defer rt.clock.expire()
	defer e.stop()

	e.record(0, rt.start(e, subs, services))
	if isClosed(e.started) {
		defer gate.Report(e.control)()
	}
	<-e.ctx.Done()
	rt.mu.Lock() // a registration that has seen e.ctx alive has now joined e.running
	running := &e.running
	rt.mu.Unlock()
	running.Wait()
	if e.unfinished > 0 {
		e.errs = append(e.errs, &DrainError{Unfinished: e.unfinished})
	}
	rt.result = errors.Join(e.errs...)
	if len(e.errs) == 1 && !isClosed(e.started) {
		rt.result = e.errs[0]
	}
	return rt.result
}

// start runs all registrations, or ends them all and stops the runtime.
func (rt *Runtime) start(e *execution, subs []*Subscription, services []*service) error {
	startErrs := make([]error, len(subs))
	defer func() {
		if isClosed(e.started) {
			return
		}
		e.stop()
		for i, sub := range subs {
			sub.markEnded(startErrs[i])
		}
		for _, s := range services {
			s.end(nil)
		}
	}()
	if err := rt.check(subs, services); err != nil || e.ctx.Err() != nil {
		return err // nil if stopped before the start completed
	}
	e.observers = slices.DeleteFunc(e.observers, func(o Observer) bool { return newGuardedObserver(o, e.logger).idle() })
	e.checkNames(subs)
	for i, sub := range subs {
		startErrs[i] = e.prepare(sub)
	}
	if err := errors.Join(startErrs...); err != nil {
		return err
	}
	sessions, err := e.open(subs, startErrs)
	if sessions == nil {
		return err
	}
	for i, sub := range subs {
		s := sessions[i]
		e.running.Go(func() { e.consume(sub, s) })
	}
	for _, s := range services {
		e.running.Go(func() { e.serve(s, false) })
	}
	close(e.started)
	return nil
}

// Shutdown starts a graceful shutdown, waits for Run to return, and returns the result of Run. If
// ctx ends first, Shutdown cuts the drain short as if DrainTimeout had passed, and returns
// ctx.Err().
//
// Shutdown may be called before Run and more than once. A handler that calls it waits for itself
// until DrainTimeout; cancel the context of Run instead, or call Shutdown in a goroutine.
func (rt *Runtime) Shutdown(ctx context.Context) error {
	rt.mu.Lock()
	rt.init()
	rt.stopping = true
	if rt.execution == nil {
		rt.mu.Unlock()
		return nil
	}
	rt.execution.stop()
	rt.mu.Unlock()
	select {
	case <-rt.done:
	default:
		select {
		case <-rt.done:
		case <-ctx.Done():
			rt.clock.expire()
			return ctx.Err()
		}
	}
	return rt.result
}

// init creates the state that Run and Shutdown share. The caller holds mu.
func (rt *Runtime) init() {
	if rt.done == nil {
		rt.done = make(chan struct{})
		rt.clock = newDrainClock(rt.DrainTimeout)
	}
}

// check returns every reason why the registrations cannot run.
func (rt *Runtime) check(subs []*Subscription, services []*service) error {
	var errs []error
	invalid := func(source, setting, reason, fix string) {
		errs = append(errs, &ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix})
	}
	if rt.DrainTimeout < 0 {
		invalid("settle: Runtime", "DrainTimeout", fmt.Sprintf("%v is negative", rt.DrainTimeout), "use zero for 15 s, or a positive value")
	}
	if rt.StartTimeout < 0 {
		invalid("settle: Runtime", "StartTimeout", fmt.Sprintf("%v is negative", rt.StartTimeout), "use zero for 30 s, or a positive value")
	}
	if len(subs) == 0 && len(services) == 0 && !rt.StartEmpty {
		invalid("settle: Runtime", "Handle", "no handler is registered", "call Handle before Run, or set StartEmpty")
	}
	if rt.Control != nil && isNil(rt.Control) {
		invalid("settle: Runtime", "Control", "it is a nil pointer", "set it to the result of control.New, or leave it unset")
	}
	for i, s := range services {
		if isNil(s.Service) {
			invalid("settle: Runtime", "Add", fmt.Sprintf("service %d is nil", i+1), "remove it")
		}
	}
	for i, sub := range subs {
		errs = append(errs, sub.check(fmt.Sprintf("settle: registration %d", i+1)))
	}
	return errors.Join(errs...)
}

// check returns every reason why the arguments of Handle are invalid. call names a nil source.
func (sub *Subscription) check(call string) error {
	if isNil(sub.source) {
		return &ConfigError{Source: call, Setting: "Source", Reason: "the source is nil", Fix: "pass the queue or subscription to handle"}
	}
	var errs []error
	if sub.handler == nil && sub.batch == nil {
		errs = append(errs, &ConfigError{Source: sub.name, Setting: "Handler", Reason: "the handler is nil", Fix: "pass a function"})
	}
	return errors.Join(append(errs, sub.options.check(sub.name, sub.isBatch)...)...)
}

// isComparable reports whether comparing value with == cannot panic.
func isComparable(value any) bool { return value == nil || reflect.ValueOf(value).Comparable() }

// isNil reports whether value is nil or a nil pointer.
func isNil(value any) bool {
	v := reflect.ValueOf(value)
	return !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil()
}

// open opens a session for every subscription, or for none. After a failure, errs has the error of
// each subscription that could not open.
func (e *execution) open(subs []*Subscription, errs []error) ([]*session, error) {
	ctx := e.ctx
	timeout := e.startTimeout
	starting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	sessions := make([]*session, len(subs))
	var opening sync.WaitGroup
	for i, sub := range subs {
		opening.Go(func() {
			wanted, release := cancelOnClose(starting, sub.removed.Done())
			defer release()
			if errs[i] = sub.joinControl(wanted, e.control); errs[i] == nil {
				sessions[i], errs[i] = sub.open(wanted, true)
			}
			if sub.removed.Err() != nil {
				errs[i] = nil // it ends without a session
			}
			var config *ConfigError
			if errors.As(errs[i], &config) {
				cancel() // the start has failed, so stop the other attempts
			}
		})
	}
	opening.Wait()
	var config *ConfigError
	err := errors.Join(errs...)
	if errors.As(err, &config) {
		for i := range errs {
			if errors.Is(errs[i], context.Canceled) && !errors.As(errs[i], &config) {
				errs[i] = nil // cancelled because another source failed
			}
		}
		err = errors.Join(errs...)
	}
	if err == nil && ctx.Err() == nil {
		return sessions, nil
	}
	opened := 0
	for i, s := range sessions {
		if s != nil {
			opened++
			err = errors.Join(err, s.close())
			if ctx.Err() == nil {
				subs[i].logger.Warn("source closed: another source failed to start")
			}
		}
	}
	switch {
	case errors.As(err, &config):
		return nil, err
	case ctx.Err() != nil:
		clear(errs)
		return nil, nil // stopped before the start completed
	}
	return nil, errors.Join(err, fmt.Errorf("settle: %d of %d sources opened within %v; if the servers are up and need longer, raise Runtime.StartTimeout", opened, len(subs), timeout))
}
