package job

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

// Router passes each message to the handler of its type. The zero value is ready to use. Set its
// fields before the runtime starts. Its methods are safe for concurrent use.
type Router struct {
	// UnknownGrace is how long a job whose type has no handler is snoozed, so that a newer worker
	// can take it during a rolling deploy. Each job's grace begins with its first such snooze. After
	// it, the job is dead-lettered with [ErrUnknownType]. The default is one hour. A negative value
	// dead-letters the job immediately. In a FIFO queue table, the job keeps its position.
	UnknownGrace time.Duration
	// Untyped, if set, handles messages without a Type, such as those enqueued before the queue had
	// typed jobs. Otherwise they count as an unknown type.
	Untyped settle.Handler

	mu      sync.Mutex // serializes changes of routes
	routes  atomic.Pointer[map[string]*route]
	unknown unknownTypes

	link
	// awaited has the key of each [Awaitable] of Use, and the workflow.Receiver for each name of a signal.
	awaited    sync.Map
	hasSignals atomic.Bool

	warned sync.Map // the types and messages of [execution.warnOnce]
}

// untypedPolicy is the policy of [Router].Untyped.
var untypedPolicy policy

// NewRouter returns an empty router.
func NewRouter() *Router { return new(Router) }

// Routes is a [*Router] or a [*TxRouter].
type Routes interface{ router() *Router }

func (r *Router) router() *Router { return r }

// Handler returns the handler to pass to [settle.Runtime.Handle]. It also serves types that are
// registered later. A body that cannot be decoded is dead-lettered.
func (r *Router) Handler() settle.Handler {
	h := func(ctx context.Context, d *settle.Delivery) settle.Outcome { return r.dispatch(ctx, nil, d) }
	hook.MarkRouter(h)
	return h
}

// Handles reports whether the router has a handler for this name or former name.
func (r *Router) Handles(name string) bool { return r.route(name) != nil }

func (r *Router) route(name string) *route {
	if routes := r.routes.Load(); routes != nil {
		return (*routes)[name]
	}
	return nil
}

// types implements [hook.JobTypes]. It includes former names.
func (r *Router) types() map[string]int {
	all := make(map[string]int)
	if routes := r.routes.Load(); routes != nil {
		for name, route := range *routes {
			all[name] = route.maxAttempts
		}
	}
	return all
}

// timeouts implements [hook.Routes].Timeouts.
func (r *Router) timeouts() map[string]time.Duration {
	all := make(map[string]time.Duration)
	if routes := r.routes.Load(); routes != nil {
		for _, route := range *routes {
			all[route.name] = route.timeout
		}
	}
	return all
}

// limits implements [hook.Routes].Lookup.
func (r *Router) limits(name string) hook.JobLimits {
	if route := r.route(name); route != nil {
		return route.limits()
	}
	return hook.JobLimits{Unknown: name != ""}
}

// dispatch handles d. tx is nil outside a TxRouter.
func (r *Router) dispatch(ctx context.Context, tx any, d *settle.Delivery) settle.Outcome {
	if probe, ok := ctx.(*hook.RouteProbe); ok {
		probe.Types = r.types
		probe.Timeouts = r.timeouts
		probe.Lookup = r.limits
		return settle.Outcome{}
	}
	if route := r.route(d.Type); route != nil {
		return route.run(ctx, r, tx, d)
	}
	if d.Type == "" && r.Untyped != nil {
		return recorded(ctx, r, &untypedPolicy, tx != nil, d, r.Untyped)
	}
	return r.unknown.outcome(d, r.UnknownGrace)
}

// add registers a handler under all names of its type.
func (r *Router) add(p *policy, missing, takesTx bool, handle func(context.Context, any, *settle.Delivery) settle.Outcome) {
	if missing {
		reject(p.name, "handler", "it is nil", "pass a function")
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	routes := make(map[string]*route)
	if old := r.routes.Load(); old != nil {
		routes = maps.Clone(*old)
	}
	added := newRoute(p, handle)
	added.takesTx = takesTx
	added.marker.Types = r.types
	for _, name := range p.names() {
		if other := routes[name]; other != nil && other != added {
			reject(p.name, "route", fmt.Sprintf("the router already passes %q to job %q", name, other.name), "register each name and former name once")
		}
		routes[name] = added
		hook.NoteRoute(name, added.limits())
	}
	r.routes.Store(&routes)
}

// Handle registers a handler that returns an outcome. It panics with a [*settle.ConfigError] if the
// router already has a handler for one of the type's names.
func (t *Type[T]) Handle(r Routes, handler func(ctx context.Context, args T, d *settle.Delivery) settle.Outcome) {
	r.router().add(&t.policy, handler == nil, false, func(ctx context.Context, _ any, d *settle.Delivery) settle.Outcome {
		args, err := t.Decode(d)
		if err != nil {
			return settle.DeadLetter(err)
		}
		return handler(ctx, args, d)
	})
}

// Work is like [Type.Handle] for a handler that returns an error. Nil acknowledges the job. An error
// marked with [settle.Permanent] dead-letters it, [Snooze] postpones it, and any other error retries
// it with the type's [Backoff].
func (t *Type[T]) Work(r Routes, handler func(ctx context.Context, args T, d *settle.Delivery) error) {
	if handler == nil {
		t.Handle(r, nil)
	}
	t.Handle(r, func(ctx context.Context, args T, d *settle.Delivery) settle.Outcome {
		return t.workOutcome(ctx, d, handler(ctx, args, d))
	})
}

// Snooze returns the error that makes a Work handler postpone its job by d. It is not a failure and
// spends no attempt; see [settle.Snooze].
//
// To say why the job waits, wrap the error. A queue with the job record stores the text, and the settle
// command and the web UI show it:
//
//	return fmt.Errorf("the scan is not ready: %w", job.Snooze(time.Minute))
func Snooze(d time.Duration) error { return &settle.SnoozeError{Delay: d} }

// TxRouter is a [Router] for handlers that run in a transaction of type Tx, such as pgx.Tx or
// *sql.Tx. Register them with [HandleTx] and [WorkTx]. It also accepts handlers that ignore the
// transaction.
//
//	router := job.NewTxRouter[pgx.Tx]()
//	job.WorkTx(router, Transfer, func(ctx context.Context, tx pgx.Tx, t TransferArgs, d *settle.Delivery) error { ... })
//	postgres.HandleTx(rt, queue, router.Handler(), options) // or inbox.Handle(rt, source, ...)
type TxRouter[Tx any] struct{ Router }

// NewTxRouter returns an empty router for transactional handlers.
func NewTxRouter[Tx any]() *TxRouter[Tx] { return new(TxRouter[Tx]) }

// Handler returns the handler to pass to HandleTx of a database package, or to an inbox.
func (r *TxRouter[Tx]) Handler() func(context.Context, Tx, *settle.Delivery) settle.Outcome {
	h := func(ctx context.Context, tx Tx, d *settle.Delivery) settle.Outcome { return r.dispatch(ctx, tx, d) }
	hook.MarkRouter(h)
	return h
}

// HandleTx is like [Type.Handle] for a handler that runs in the transaction. Only an Ack commits.
func HandleTx[Tx, T any](r *TxRouter[Tx], t *Type[T], handler func(ctx context.Context, tx Tx, args T, d *settle.Delivery) settle.Outcome) {
	r.add(&t.policy, handler == nil, true, func(ctx context.Context, given any, d *settle.Delivery) settle.Outcome {
		tx, ok := given.(Tx)
		if !ok {
			return settle.Retry(fmt.Errorf("job %q: the handler has no transaction; pass TxRouter.Handler to HandleTx or to an inbox", t.name))
		}
		args, err := t.Decode(d)
		if err != nil {
			return settle.DeadLetter(err)
		}
		return handler(ctx, tx, args, d)
	})
}

// WorkTx is like [Type.Work] for a handler that runs in the transaction. Only a nil result commits.
func WorkTx[Tx, T any](r *TxRouter[Tx], t *Type[T], handler func(ctx context.Context, tx Tx, args T, d *settle.Delivery) error) {
	if handler == nil {
		HandleTx(r, t, nil)
	}
	HandleTx(r, t, func(ctx context.Context, tx Tx, args T, d *settle.Delivery) settle.Outcome {
		return t.workOutcome(ctx, d, handler(ctx, tx, args, d))
	})
}
