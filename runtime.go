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

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/logs"
)

// This file has the Runtime. It runs subscriptions and services, and adds and removes them while it
// runs.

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
	// Attention sets when [Runtime.Symptoms] reports services, and the defaults of Options.Attention.
	Attention Attention

	mu        sync.Mutex // guards the fields below
	subs      []*Subscription
	services  []*service
	observers []Observer // added by Observe
	execution *execution // nil until Run is called
	symptoms  []Symptom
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
// sessions. A slow shutdown logs what it is waiting for.
//
// Run returns nil after a clean drain, and a [*DrainError] if work was unfinished. If a source
// cannot be opened at start, Run closes the other sources and returns all errors joined. It returns
// a [*ConfigError] immediately unless Transient is set, and any other error after StartTimeout. After
// the start, a failed source is reopened indefinitely unless FailFast is set.
//
// Sources, services and handlers get the values of ctx, such as a tenant, also during the drain. An
// OpenTelemetry span in ctx does not become the parent of the handlers' spans.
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
		attention: rt.Attention.or(defaultAttention),
	}
	if rt.Observer != nil {
		e.observers = slices.Insert(e.observers, 0, rt.Observer)
	}
	e.board.Runtime = rt
	e.ctx, e.stop = context.WithCancel(symptom.With(logs.With(ctx, rt.Logger), &e.board))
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
	if isClosed(e.started) && e.control != nil {
		defer e.control.ReportRuntime(e.ctx, rt)()
	}
	<-e.ctx.Done()
	rt.mu.Lock() // a registration that has seen e.ctx alive has now joined e.running
	running := &e.running
	rt.mu.Unlock()
	e.awaitShutdown(running)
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
	if !e.attention.Disabled {
		e.running.Go(e.watchSymptoms)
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

// values returns the values of the context of Run, or none before Run is called.
func (rt *Runtime) values() hook.RunValues {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.execution == nil {
		return hook.RunValues{}
	}
	return hook.RunValuesOf(rt.execution.ctx)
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
	errs := rt.Attention.check("settle: Runtime")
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
			if _, ok := errors.AsType[*ConfigError](errs[i]); ok {
				cancel() // the start has failed, so stop the other attempts
			}
		})
	}
	opening.Wait()
	err := errors.Join(errs...)
	if errors.As(err, new(*ConfigError)) {
		for i := range errs {
			if errors.Is(errs[i], context.Canceled) && !errors.As(errs[i], new(*ConfigError)) {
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
	case errors.As(err, new(*ConfigError)):
		return nil, err
	case ctx.Err() != nil:
		clear(errs)
		return nil, nil // stopped before the start completed
	}
	return nil, errors.Join(err, fmt.Errorf("settle: %d of %d sources opened within %v; if the servers are up and need longer, raise Runtime.StartTimeout", opened, len(subs), timeout))
}

var errStopped = errors.New("settle: the runtime has stopped, or the registration was removed")

// execution is the call of Run: the Runtime's fields as Run has read them, and its goroutines.
type execution struct {
	rt              *Runtime
	ctx             context.Context // ends when the runtime begins to drain
	stop            context.CancelFunc
	logger          *slog.Logger
	observers       []Observer // without the idle ones once started is closed
	middleware      []Middleware
	batchMiddleware []BatchMiddleware
	control         Control
	failFast        bool
	startTimeout    time.Duration
	attention       Attention
	board           symptom.Board

	started chan struct{}  // closed when the sources that were registered before Run are open
	running sync.WaitGroup // after the start, it grows only under Runtime.mu while ctx lasts

	mu         sync.Mutex // guards the fields below
	errs       []error
	unfinished int
}

// removal lets a subscription or service end before its runtime.
type removal struct {
	removed context.Context // ends when Remove is called
	remove  context.CancelFunc
}

func newRemoval() (r removal) {
	r.removed, r.remove = context.WithCancel(context.Background())
	return r
}

// scope returns a context that ends with the runtime or by removal, and the deadline of the drain
// that follows.
func (e *execution) scope(r removal) (context.Context, context.CancelFunc, *drainClock) {
	ctx, cancel := context.WithCancel(e.ctx)
	context.AfterFunc(r.removed, cancel)
	if r.removed.Err() != nil {
		cancel() // AfterFunc does not wait for its call
	}
	return ctx, cancel, e.rt.clock.child(e.ctx)
}

// record adds to the result of Run.
func (e *execution) record(unfinished int, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.unfinished += unfinished
	if err != nil {
		e.errs = append(e.errs, err)
	}
}

// awaitStart reports whether the start has succeeded before ctx ended.
func (e *execution) awaitStart(ctx context.Context) bool {
	return waitDone(ctx, e.started) && ctx.Err() == nil
}

// prepare readies a valid subscription for its first session.
func (e *execution) prepare(sub *Subscription) error {
	sub.values = hook.RunValuesOf(e.ctx)
	sub.options.Middleware = slices.Concat(e.middleware, sub.options.Middleware)
	sub.options.BatchMiddleware = slices.Concat(e.batchMiddleware, sub.options.BatchMiddleware)
	return sub.prepare(e.observers, e.logger, e.failFast)
}

// checkNames warns of shared control names if anything depends on them.
func (e *execution) checkNames(subs []*Subscription) {
	if e.control != nil || len(e.observers) > 0 { // the web UI and the metrics are observers
		warnOfSharedNames(subs, e.logger)
	}
}

// consume runs a subscription until it has drained. s is its first session, or nil if it was
// removed before it opened or registered after Run began. The latter ends alone if it cannot open.
func (e *execution) consume(sub *Subscription, s *session) {
	ctx, cancel, clock := e.scope(sub.removal)
	defer cancel()
	if s == nil {
		var err error
		if e.awaitStart(ctx) {
			s, err = e.openLate(ctx, sub)
		}
		if s == nil {
			if ctx.Err() != nil {
				err = nil
			} else {
				e.logger.Error("added subscription failed to start", "source", sub.name, "error", err, "hint", "remove it, fix the cause and add it again")
			}
			sub.markEnded(err)
			return
		}
	}
	close(sub.opened)
	unfinished, err := sub.run(ctx, e.stop, s, clock)
	if sub.removed.Err() != nil && unfinished > 0 {
		sub.drainErr = &DrainError{Unfinished: unfinished}
		unfinished = 0
	}
	sub.markEnded(err)
	e.record(unfinished, err)
}

// openLate validates and opens a subscription that was registered after Run began.
func (e *execution) openLate(ctx context.Context, sub *Subscription) (*session, error) {
	if err := sub.check("settle: Handle"); err != nil {
		return nil, err
	}
	if err := e.prepare(sub); err != nil {
		return nil, err
	}
	name := sub.place.ControlName()
	e.checkNames(slices.DeleteFunc(e.rt.Subscriptions(), func(other *Subscription) bool {
		return other.removed.Err() != nil || other.name == "" || other.place.ControlName() != name
	}))
	if err := sub.joinControl(ctx, e.control); err != nil {
		return nil, err
	}
	return sub.open(ctx, true)
}

// serve runs a service until it has stopped. The failure of one that was added after Run began does
// not stop the runtime.
func (e *execution) serve(s *service, late bool) {
	ctx, cancel, clock := e.scope(s.removal)
	defer cancel()
	defer s.end(nil)
	failed := func(err error) {
		e.logger.Error("service failed: shutting down", "service", s.Name(), "error", err)
		e.stop()
	}
	if late {
		failed = func(err error) {
			e.logger.Error("added service failed", "service", s.Name(), "error", err, "hint", "remove it, fix the cause and add it again")
		}
		opening, cancel := context.WithTimeout(ctx, e.startTimeout)
		for _, sub := range e.rt.Subscriptions() { // a service may rely on a queue that was added with it
			_ = sub.WaitOpen(opening)
		}
		cancel()
		if !e.awaitStart(ctx) {
			return
		}
	}
	err := s.run(ctx, failed, clock)
	if s.removed.Err() == nil && (!late || ctx.Err() != nil) {
		e.record(0, err)
	}
	s.end(err)
}

// WaitOpen waits until the subscription has opened its first session. If it ends before that, WaitOpen
// returns the reason, such as a [*ConfigError]. If ctx ends first, the subscription keeps trying, and
// the error includes its latest failure.
func (sub *Subscription) WaitOpen(ctx context.Context) error {
	select {
	case <-sub.opened:
	case <-sub.done:
	case <-ctx.Done():
	}
	ended := isClosed(sub.done) // before opened, which is closed first
	switch err := sub.Status().Err; {
	case isClosed(sub.opened):
		return nil
	case !ended:
		return fmt.Errorf("%s: still opening: %w", sub.name, errors.Join(ctx.Err(), err))
	case err != nil:
		return err
	}
	return fmt.Errorf("%s: not opened: %w", sub.name, errStopped)
}

// Remove drains the subscription as a shutdown would, within Runtime.DrainTimeout, and then removes it
// from its runtime. The queue and its messages stay, and it may be passed to Handle again. Other
// subscriptions continue, and Run does not return when the last one is removed.
//
// Remove returns a [*DrainError] if work was unfinished. If ctx ends first, it returns that error and
// the removal continues. It may be called at any time and more than once. A handler that calls it
// waits for itself until DrainTimeout; call it in a goroutine instead.
func (sub *Subscription) Remove(ctx context.Context) error {
	rt := sub.rt
	unlist := func() { rt.subs = slices.DeleteFunc(rt.subs, func(s *Subscription) bool { return s == sub }) }
	rt.mu.Lock()
	switch {
	case sub.removed.Err() != nil:
	case rt.execution == nil:
		unlist()
		sub.markEnded(nil)
		close(sub.unlisted)
	default:
		go func() {
			<-sub.done
			if sub.logger != nil {
				sub.notify(Notice{Kind: NoticeRemoved}, true)
			}
			rt.mu.Lock()
			defer rt.mu.Unlock()
			unlist()
			close(sub.unlisted)
		}()
	}
	sub.remove()
	rt.mu.Unlock()
	if !isClosed(sub.unlisted) && !waitDone(ctx, sub.unlisted) {
		return fmt.Errorf("%s: still draining: %w", sub.name, ctx.Err())
	}
	return sub.drainErr
}

// Remove stops a service that was passed to [Runtime.Add], and removes it from Services and Ready. It
// waits for the service as a shutdown would, and returns its error. If ctx ends first, it returns that
// error and the service still stops. It does nothing if the service is not registered.
func (rt *Runtime) Remove(ctx context.Context, registered Service) error {
	if !isComparable(registered) {
		return fmt.Errorf("settle: Remove: cannot identify a service of type %T; pass a pointer to Add and Remove", registered)
	}
	rt.mu.Lock()
	i := slices.IndexFunc(rt.services, func(s *service) bool { return s.Service == registered })
	if i < 0 {
		rt.mu.Unlock()
		return nil
	}
	s := rt.services[i]
	began := rt.execution != nil
	rt.services = slices.Delete(rt.services, i, i+1)
	s.remove()
	rt.mu.Unlock()
	if began && !waitDone(ctx, s.done) {
		return fmt.Errorf("%s: still running: %w", s.Name(), ctx.Err())
	}
	status, _ := s.health()
	return status.Err
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
