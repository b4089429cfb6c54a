package settle

import (
	"fmt"
	"runtime/debug"
)

// This file recovers from panics in a handler or in the methods of a cause. They must neither end
// the process nor be blamed on another message.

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
