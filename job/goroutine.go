package job

import (
	"bytes"
	"reflect"
	"runtime"
)

// The goroutines of a handler usually share one context, so only the stack shows whether two calls
// belong to the same branch. Nothing that this file returns is stored.

type goroutineID string

// currentGoroutine reads the number from a stack trace, which starts like "goroutine 7 [running]".
func currentGoroutine() goroutineID {
	var trace [32]byte
	n := runtime.Stack(trace[:], false)
	fields := bytes.Fields(trace[:n])
	return goroutineID(fields[1])
}

// onHandlerGoroutine reports whether the router called the handler on this goroutine. Recording the
// goroutine beforehand would slow down the jobs that never sleep.
func onHandlerGoroutine() bool {
	router := runtime.FuncForPC(reflect.ValueOf(recorded).Pointer()).Name()
	callers := make([]uintptr, 256)
	n := runtime.Callers(0, callers)
	frames := runtime.CallersFrames(callers[:n])
	for {
		frame, more := frames.Next()
		if frame.Function == router {
			return true
		}
		if !more {
			return n == len(callers) // the router may be further down
		}
	}
}
