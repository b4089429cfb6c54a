package settle

import (
	"context"
	"log/slog"
	"time"

	"github.com/settlemq/settle/internal/util/panics"
)

// Observer receives the runtime's events. Its methods are called concurrently on the runtime's
// goroutines. They must be fast, must not block, and must not call the runtime. A nil Observer has
// no overhead.
type Observer interface {
	// Received is called before the handler. It returns ctx or a context derived from it, which is
	// passed to the handler and later to Settled. In a batch, [Delivery.Context] returns it.
	Received(ctx context.Context, d *Delivery) context.Context
	// Settled is called once for each delivery, when its settlement has succeeded or finally
	// failed.
	Settled(ctx context.Context, s Settled)
	// Noticed is called for all other events.
	Noticed(n Notice)
}

// IdleObserver is an [Observer] that can be inactive. Run calls Idle once at start. If it returns
// true, the observer is never called.
type IdleObserver interface {
	Observer
	Idle() bool
}

// Settled describes how one delivery ended. It can be reported long after the handler returned, for
// example after a delay that was held in memory. Received is not called for a delivery that did not
// reach the handler.
type Settled struct {
	Source   string
	Delivery *Delivery
	Verdict  Verdict       // the settlement that was requested
	Duration time.Duration // the handler's run time; zero if it was not called
	Err      error         // why the settlement failed, or nil
	// Discarded reports that Verdict is a dead letter that nothing keeps, because of [NoDeadLetter].
	// Count it as a drop.
	Discarded bool
}

// combineObservers guards each observer against panics and returns them as one, or nil if there are
// none.
func combineObservers(all []Observer, logger *slog.Logger) Observer {
	each := make(multiObserver, len(all))
	for i, o := range all {
		each[i] = newGuardedObserver(o, logger)
	}
	switch len(each) {
	case 0:
		return nil
	case 1:
		return each[0]
	default:
		return each
	}
}

// multiObserver calls observers in order. Each Received gets the context that the previous one
// returned.
type multiObserver []Observer

func (all multiObserver) Received(ctx context.Context, d *Delivery) context.Context {
	for _, o := range all {
		if made := o.Received(ctx, d); made != nil { // nil after a panic
			ctx = made
		}
	}
	return ctx
}

func (all multiObserver) Settled(ctx context.Context, s Settled) {
	for _, o := range all {
		o.Settled(ctx, s)
	}
}

func (all multiObserver) Noticed(n Notice) {
	for _, o := range all {
		o.Noticed(n)
	}
}

// guardedObserver wraps a user's Observer. A panic is logged once per method and does not affect
// any delivery.
type guardedObserver struct {
	Observer
	panics.Watcher
}

func newGuardedObserver(o Observer, logger *slog.Logger) *guardedObserver {
	return &guardedObserver{Observer: o, Watcher: panics.Watcher{Name: "Observer", Logger: logger}}
}

func (o *guardedObserver) Received(ctx context.Context, d *Delivery) context.Context {
	defer o.Caught("Received")
	return o.Observer.Received(ctx, d)
}

func (o *guardedObserver) Settled(ctx context.Context, s Settled) {
	defer o.Caught("Settled")
	o.Observer.Settled(ctx, s)
}

func (o *guardedObserver) Noticed(n Notice) {
	defer o.Caught("Noticed")
	o.Observer.Noticed(n)
}

// idle reports whether the observer is an inactive [IdleObserver]. An observer whose Idle panics
// counts as active.
func (o *guardedObserver) idle() (idle bool) {
	defer o.Caught("Idle")
	asked, ok := o.Observer.(IdleObserver)
	return ok && asked.Idle()
}
