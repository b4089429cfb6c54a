package settle

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"

	"github.com/settlemq/settle/internal/panics"
)

// This file contains panics in user code: in a handler, in the methods of a cause, or in an
// Observer. They must neither end the process nor be blamed on another message.

// guard runs call and passes a panic to onPanic. If call ends the goroutine with runtime.Goexit,
// onPanic runs and guard does not return.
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
			if safeToFormat(v) {
				p.Value = v
			}
		}
	}()
	call()
	returned = true
}

// maxCauseDepth limits the length of a cause's chain of wrapped errors.
const maxCauseDepth = 1000

// probeCause calls every method of cause that the runtime, a source or a logger may call later:
// Error, and the methods that errors.Is and errors.As use. A panic then counts against the handler.
func probeCause(cause error, depth int) {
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
			probeCause(below, depth+1)
		}
	case interface{ Unwrap() []error }:
		for _, below := range e.Unwrap() {
			if below != nil {
				probeCause(below, depth+1)
			}
		}
	}
}

// safeToFormat reports whether a settler or a logger can call the methods of a panic value.
func safeToFormat(v any) (ok bool) {
	defer func() { _ = recover() }()
	if err, isErr := v.(error); isErr {
		probeCause(err, 0)
	} else {
		_ = fmt.Sprint(v)
	}
	return true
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
