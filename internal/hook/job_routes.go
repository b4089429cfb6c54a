package hook

import (
	"context"
	"reflect"
	"sync"
	"time"
)

// This file finds the job types behind a handler, so that a source can apply their limits:
//
//	rt.Handle(queue, router.Handler(), options) // Run checks each type's job.Timeout against the queue
//
// Router.Handler returns a plain function, which has no methods and no fields. The only way to ask it is to
// call it:
//
//  1. Router.Handler passes its function to [MarkRouter], which records the address of its code.
//  2. [RoutesOf] calls a function at such an address, with a [RouteProbe] as its context. That needs reflection,
//     because the handler of a TxRouter also takes a transaction of any type.
//  3. The router recognizes the probe, fills it in, and handles no job.
//
// An application's own function is never called, even if it wraps a router; see [Routes.Limits]. This trick stays
// because the signature of Router.Handler is public. Pass any new information in an argument or an interface.

// routers holds the code pointers of the handlers that accept a [RouteProbe].
var routers sync.Map

// RouteProbe is the context of a call that asks a router for its Routes and handles nothing.
type RouteProbe struct {
	context.Context
	Routes
}

// Routes lists the job types of a handler. A source that replaces its handler embeds those of the
// original.
type Routes struct {
	Types JobTypes // nil unless the handler is a router's
	// Timeouts returns the job.Timeout of each type, or 0 for a type without one. It is set with Types.
	Timeouts func() map[string]time.Duration
	// Lookup returns the limits of the type with this name or former name. It is set with Types.
	Lookup func(name string) JobLimits
	// InTx reports that the handler takes a transaction. It is also set for a handler without a router.
	InTx bool
}

// JobLimits are the job.MaxAttempts and job.Timeout of a type. Zero means none.
type JobLimits struct {
	MaxAttempts int
	Timeout     time.Duration
	Unknown     bool // the router lacks the type, so only another process knows its limits
}

var (
	routedMu sync.Mutex // serializes changes of routed
	routed   sync.Map   // the highest Limits of each type in any router, by name
)

// NoteRoute records that a router handles the named type.
func NoteRoute(name string, l JobLimits) {
	routedMu.Lock()
	defer routedMu.Unlock()
	old := Routes{}.Limits(name)
	routed.Store(name, JobLimits{MaxAttempts: max(l.MaxAttempts, old.MaxAttempts), Timeout: max(l.Timeout, old.Timeout)})
}

// Limits returns the limits of a type. A handler that is not a router's may call one, so its limits are
// the highest that the type has in any router.
func (r Routes) Limits(name string) JobLimits {
	if r.Lookup != nil {
		return r.Lookup(name)
	}
	found, _ := routed.Load(name)
	l, _ := found.(JobLimits)
	return l
}

// JobRoutes returns r.
func (r Routes) JobRoutes() Routes { return r }

// MarkRouter records that the handler function h accepts a [RouteProbe], with zero for its other arguments.
func MarkRouter(h any) { routers.Store(reflect.ValueOf(h).Pointer(), nil) }

// RoutesOf returns the Routes of the handler function h. It calls h only if MarkRouter has seen its code.
func RoutesOf(h any) Routes {
	f := reflect.ValueOf(h)
	probe := &RouteProbe{Context: context.Background()}
	if _, ok := routers.Load(f.Pointer()); ok {
		args := []reflect.Value{reflect.ValueOf(probe)}
		for i := 1; i < f.Type().NumIn(); i++ {
			args = append(args, reflect.Zero(f.Type().In(i)))
		}
		f.Call(args)
	}
	probe.InTx = f.Type().NumIn() > 2 // between the context and the delivery
	return probe.Routes
}
