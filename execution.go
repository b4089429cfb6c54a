package settle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// This file runs subscriptions and services, and adds and removes them while the runtime runs.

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
