package settle

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"

	"github.com/settlemq/settle/internal/panics"
)

// This file keeps what is wrong in the user's own code, a panic in a handler, a cause or an
// Observer, from ending the process or being blamed on somebody else.

// guard runs call and turns a panic into an outcome by way of onPanic. If
// the goroutine is leaving by Goexit, onPanic runs and guard does not return.
func guard(call func(), onPanic func(*PanicError)) {
	returned := false
	defer func() {
		if returned {
			return
		}
		v := recover()
		p := &PanicError{Stack: debug.Stack(), Goexit: v == nil}
		defer onPanic(p) // also if a method of v calls Goexit
		if v != nil {
			p.Value = fmt.Sprintf("a value of type %T whose methods panic or call runtime.Goexit", v)
			if harmless(v) {
				p.Value = v
			}
		}
	}()
	call()
	returned = true
}

// maxCauseDepth bounds how many errors a cause may wrap, one in the other.
const maxCauseDepth = 1000

// probe asks a cause for all that the runtime, a source or a log may ask it for later: its
// text, and what errors.Is and errors.As call. So a panic comes while the handler is to blame.
func probe(cause error, depth int) {
	if depth == 0 {
		_ = cause.Error()
	}
	if depth > maxCauseDepth {
		panic(fmt.Sprintf("settle: a cause of type %T wraps more than %d errors", cause, maxCauseDepth))
	}
	if e, ok := cause.(interface{ Is(error) bool }); ok {
		e.Is(ErrNoOutcome)
	}
	if e, ok := cause.(interface{ As(any) bool }); ok {
		var p *PanicError
		e.As(&p)
	}
	switch e := cause.(type) {
	case interface{ Unwrap() error }:
		if below := e.Unwrap(); below != nil {
			probe(below, depth+1)
		}
	case interface{ Unwrap() []error }:
		for _, below := range e.Unwrap() {
			if below != nil {
				probe(below, depth+1)
			}
		}
	}
}

// harmless reports whether a settler or a logger can call the methods of a panic value.
func harmless(v any) (ok bool) {
	defer func() { _ = recover() }()
	if err, isErr := v.(error); isErr {
		probe(err, 0)
	} else {
		_ = fmt.Sprint(v)
	}
	return true
}

// guardedObserver is the user's Observer. What panics in it is logged once a method, and
// changes nothing for the deliveries it was told of.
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

// idle reports whether the observer is an [IdleObserver] that has nobody to tell. One that does not know is told.
func (o *guardedObserver) idle() (idle bool) {
	defer o.Caught("Idle")
	asked, ok := o.Observer.(IdleObserver)
	return ok && asked.Idle()
}
