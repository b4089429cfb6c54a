package job

import (
	"fmt"
	"reflect"
	"runtime"
	"strconv"
	"strings"
)

// The goroutines of a handler usually share one context, so only the stack shows whether two calls
// belong to the same branch. Nothing that this file returns is stored.

type goroutineID string

func currentGoroutine() (goroutineID, error) {
	var trace [32]byte
	n := runtime.Stack(trace[:], false)
	return parseGoroutine(string(trace[:n]))
}

// parseGoroutine reads the number from a stack trace, which starts like "goroutine 7 [running]".
func parseGoroutine(trace string) (goroutineID, error) {
	rest, hasPrefix := strings.CutPrefix(trace, "goroutine ")
	number, _, complete := strings.Cut(rest, " ")
	if _, err := strconv.ParseUint(number, 10, 64); err != nil || !hasPrefix || !complete {
		return "", fmt.Errorf("cannot identify the goroutine: a stack trace of %s starts with %q instead of a goroutine number; "+
			"upgrade settle, or build with an earlier Go version", runtime.Version(), trace)
	}
	return goroutineID(number), nil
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
