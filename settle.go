// Package settle runs handlers on messages and settles each message as its
// handler decided: acknowledged, dropped, retried, retried after a delay, or
// dead-lettered. The packages below it do so on RabbitMQ, on Apache Pulsar and
// on queue tables in SQL databases.
//
// Which type does what:
//
//   - [Runtime] takes registrations (Handle) and runs them (Run) until its
//     context ends; then it drains.
//   - [Handler] is the user's function; it returns an [Outcome]. [JSON] and
//     [FromError] make one from simpler functions.
//   - [Delivery] is one message, delivered once.
//   - [Message] and [Publisher] are for sending.
//   - [Observer] is told what happens.
//   - [Source] and [Consumer] are the contract with brokers, for those who
//     write one.
//
// # Promises
//
// A message is settled by the session that received it or not at all. Nothing
// is lost: a crash at any line leaves a duplicate at worst, so handlers should
// bear one. A failing message ends at Options.MaxAttempts. A retry is never
// earlier than its delay, but for three exceptions, each logged and observed:
// the wait was held in the process and its session or process ended first; the place cannot
// wait; the delay is at or over the longest that the place allows.
package settle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/panics"
)

// Runtime runs handlers. Its zero value is ready for Handle. The exported
// fields are read when Run begins.
type Runtime struct {
	// Logger takes what a person may have to act on; never a body. Default slog.Default().
	Logger *slog.Logger
	// Observer is told what happens. Default nil: nobody.
	Observer Observer
	// DrainTimeout is how long handlers and holds may go on once Run's context
	// has ended. Then handlers' contexts end, and a second later what is
	// unsettled is given back. Default 15 s, which leaves time to close a broker before a pod is killed
	// (docs/kubernetes.md); negative is refused.
	DrainTimeout time.Duration
	// StartTimeout is how long Run tries to open all sources before it gives up: brokers may be down,
	// and thousands of queues take their time. Default 30 s; negative is refused.
	StartTimeout time.Duration
	// FailFast ends Run, with a drain, as soon as one source that was open answers with a [*ConfigError] that
	// does not pass by itself. Default false: opening is tried on, with growing pauses, for as long as Run goes on.
	FailFast bool
	// Middleware and BatchMiddleware wrap the handlers of all registrations, outside of what their Options have.
	Middleware      []Middleware
	BatchMiddleware []BatchMiddleware

	mu       sync.Mutex // guards what follows
	subs     []*Subscription
	watching []Observer // by Observe
	running  bool
	stopping bool
	stop     context.CancelFunc // of a running Run
	clock    *drainClock
	done     chan struct{} // closed when Run returns
	result   error
}

// Handle registers a handler on a source. What is wrong with the arguments
// comes back from Run. Handle panics when Run has been called: a registration
// that nothing would run is a mistake in the program. The Subscription that it returns can be paused and tells how it
// is; who needs neither leaves it.
func (rt *Runtime) Handle(source Source, handler Handler, options Options) *Subscription {
	return rt.register(newSubscription(source, handler, nil, options))
}

// HandleBatch registers a batch handler on a source, as Handle does.
func (rt *Runtime) HandleBatch(source Source, handler BatchHandler, options Options) *Subscription {
	sub := newSubscription(source, nil, handler, options)
	sub.isBatch = true
	return rt.register(sub)
}

func (rt *Runtime) register(sub *Subscription) *Subscription {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.running {
		panic("settle: Handle was called after Run")
	}
	rt.subs = append(rt.subs, sub)
	return sub
}

// Observe adds an observer, beside Runtime.Observer and others: for packages that have one of their own. Like Handle
// it panics when Run has been called.
func (rt *Runtime) Observe(o Observer) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.running {
		panic("settle: Observe was called after Run")
	}
	rt.watching = append(rt.watching, o)
}

// Run opens every source and calls handlers until ctx ends or [Runtime.Shutdown] is called.
// Then it drains: intake ends, what no handler has started is given back,
// handlers and near holds go on until DrainTimeout, the rest is given back, and
// the sessions close.
//
// It returns nil after a clean drain and a [*DrainError] after one that was
// not. If a source cannot be opened at the start it closes the others and returns every error,
// joined: a [*ConfigError] at once unless it may pass, any other after StartTimeout. Once a source was open
// it is opened again after every loss, whatever the server answers, for as long as Run goes on, unless
// FailFast is set. Run may be called once; a second call returns [ErrRunning].
func (rt *Runtime) Run(ctx context.Context) (err error) {
	rt.mu.Lock()
	if rt.running {
		rt.mu.Unlock()
		return ErrRunning
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	rt.init()
	rt.running, rt.stop = true, cancel
	subs, observers := rt.subs, rt.watching
	if rt.Observer != nil {
		observers = append([]Observer{rt.Observer}, observers...)
	}
	if rt.stopping {
		cancel()
	}
	rt.mu.Unlock()
	refused := make([]error, len(subs))
	defer func() {
		for i, sub := range subs {
			if sub.Status().State != StateEnded { // the start failed
				sub.over(refused[i])
			}
		}
		rt.clock.stop()
		rt.mu.Lock()
		rt.result = err
		rt.mu.Unlock()
		close(rt.done)
	}()

	if err := rt.check(subs); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return nil // asked to end before it had begun
	}
	logger := rt.Logger
	if logger == nil {
		logger = slog.Default()
	}
	logger = panics.Logger(logger)
	observers = slices.DeleteFunc(slices.Clone(observers), func(o Observer) bool { return newGuardedObserver(o, logger).idle() })
	for i, sub := range subs {
		sub.options.Middleware = slices.Concat(rt.Middleware, sub.options.Middleware)
		sub.options.BatchMiddleware = slices.Concat(rt.BatchMiddleware, sub.options.BatchMiddleware)
		refused[i] = sub.prepare(observers, logger, rt.FailFast)
	}
	if err := errors.Join(refused...); err != nil {
		return err
	}
	sessions, err := rt.open(ctx, subs, refused)
	if sessions == nil {
		return err
	}

	unfinished := make([]int, len(subs))
	errs := make([]error, len(subs), len(subs)+1)
	var running sync.WaitGroup
	for i, sub := range subs {
		running.Go(func() {
			unfinished[i], errs[i] = sub.run(ctx, cancel, sessions[i], rt.clock)
		})
	}
	running.Wait()
	left := 0
	for _, n := range unfinished {
		left += n
	}
	if left > 0 {
		errs = append(errs, &DrainError{Unfinished: left})
	}
	return errors.Join(errs...)
}

// Shutdown ends Run as the end of its context does, waits until Run has
// returned and returns what Run did. When ctx ends first it cuts the drain
// short, as if DrainTimeout had passed, and returns ctx's error at once. It may be called at any
// time, also before Run, and more than once. A handler that calls it waits for itself, until DrainTimeout: end
// the context of Run there, or call Shutdown in a goroutine.
func (rt *Runtime) Shutdown(ctx context.Context) error {
	rt.mu.Lock()
	rt.init()
	rt.stopping = true
	if !rt.running {
		rt.mu.Unlock()
		return nil
	}
	rt.stop()
	rt.mu.Unlock()
	select {
	case <-rt.done:
	default:
		select {
		case <-rt.done:
		case <-ctx.Done():
			rt.clock.stop()
			return ctx.Err()
		}
	}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.result
}

// init makes what Run and Shutdown share. The caller holds mu.
func (rt *Runtime) init() {
	if rt.done == nil {
		rt.done = make(chan struct{})
		rt.clock = newDrainClock(rt.DrainTimeout)
	}
}

// check returns every reason why the registrations cannot run.
func (rt *Runtime) check(subs []*Subscription) error {
	var errs []error
	refuse := func(source, setting, reason, fix string) {
		errs = append(errs, &ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix})
	}
	if rt.DrainTimeout < 0 {
		refuse("settle: Runtime", "DrainTimeout", fmt.Sprintf("%v is negative", rt.DrainTimeout), "use zero for 15 s, or a positive value")
	}
	if rt.StartTimeout < 0 {
		refuse("settle: Runtime", "StartTimeout", fmt.Sprintf("%v is negative", rt.StartTimeout), "use zero for 30 s, or a positive value")
	}
	if len(subs) == 0 {
		refuse("settle: Runtime", "Handle", "nothing is registered, so there is nothing to run", "call Handle before Run")
	}
	for i, sub := range subs {
		if isNil(sub.source) {
			refuse(fmt.Sprintf("settle: registration %d", i+1), "Source", "it is nil", "pass the queue or subscription to handle")
			continue
		}
		if sub.handler == nil && sub.batch == nil {
			refuse(sub.name, "Handler", "it is nil", "pass a function")
		}
		errs = append(errs, sub.options.check(sub.name, sub.isBatch)...)
	}
	return errors.Join(errs...)
}

// isNil reports whether there is no source, be it as a nil pointer of some type.
func isNil(source Source) bool {
	v := reflect.ValueOf(source)
	return !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil()
}

// open opens a session for each subscription, or none. Then errs has why, for each that could not.
func (rt *Runtime) open(ctx context.Context, subs []*Subscription, errs []error) ([]*session, error) {
	timeout := rt.StartTimeout
	if timeout == 0 {
		timeout = defaultStartTimeout
	}
	starting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	sessions := make([]*session, len(subs))
	var opening sync.WaitGroup
	for i, sub := range subs {
		opening.Go(func() {
			sessions[i], errs[i] = sub.open(starting, true)
			var config *ConfigError
			if errors.As(errs[i], &config) {
				cancel() // the others need not try on
			}
		})
	}
	opening.Wait()
	var config *ConfigError
	err := errors.Join(errs...)
	if errors.As(err, &config) {
		for i := range errs {
			if errors.Is(errs[i], context.Canceled) && !errors.As(errs[i], &config) {
				errs[i] = nil // it stopped trying because another cannot open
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
				subs[i].logger.Warn("closed again: nothing is wrong with it, but the start failed because of another source")
			}
		}
	}
	switch {
	case errors.As(err, &config):
		return nil, err
	case ctx.Err() != nil:
		clear(errs)
		return nil, nil // asked to end before it had begun
	}
	return nil, errors.Join(err, fmt.Errorf("settle: %d of %d sources opened within %v; if the servers are up and need longer, raise Runtime.StartTimeout", opened, len(subs), timeout))
}
