package settletest

import (
	"context"
	"fmt"
	"runtime"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// goroutines returns the stack of every goroutine except the caller's. The key is the stack's
// header, such as "goroutine 7"; goroutine ids are never reused.
func goroutines() map[string]string {
	buf := make([]byte, 256<<10)
	for {
		n := runtime.Stack(buf, true)
		if n < len(buf) {
			buf = buf[:n]
			break
		}
		buf = make([]byte, 2*len(buf))
	}
	all := make(map[string]string)
	for i, stack := range strings.Split(string(buf), "\n\n") {
		if name, _, ok := strings.Cut(stack, " ["); ok && i > 0 { // the first is the caller's
			all[name] = stack
		}
	}
	return all
}

// newGoroutines returns a function that lists the stacks of running goroutines that started after
// this call.
func newGoroutines() func() []string {
	before := goroutines()
	return func() (left []string) {
		for name, stack := range goroutines() {
			if _, ok := before[name]; !ok && !isSystemGoroutine(stack) {
				left = append(left, stack)
			}
		}
		return left
	}
}

var labels atomic.Int64

// ownGoroutines is like newGoroutines, but lists only descendants of the caller. It finds them by a
// profiler label, which a goroutine inherits from its creator.
func ownGoroutines() func() []string {
	label := fmt.Sprint("settletest-", labels.Add(1))
	pprof.SetGoroutineLabels(pprof.WithLabels(context.Background(), pprof.Labels("case", label)))
	return func() []string {
		pprof.SetGoroutineLabels(context.Background()) // exclude the caller
		var profile strings.Builder
		_ = pprof.Lookup("goroutine").WriteTo(&profile, 1) // writing to memory cannot fail
		return slices.DeleteFunc(strings.Split(profile.String(), "\n\n"), func(stack string) bool { return !strings.Contains(stack, strconv.Quote(label)) })
	}
}

// leakedStacks waits until running lists no goroutine. At the deadline it returns the remaining
// stacks.
func leakedStacks(running func() []string, deadline time.Duration) string {
	end := time.Now().Add(deadline)
	for pause := time.Millisecond; ; pause = min(2*pause, 50*time.Millisecond) {
		if left := running(); len(left) == 0 || time.Now().After(end) {
			return strings.Join(left, "\n\n")
		}
		time.Sleep(pause)
	}
}

// isSystemGoroutine reports whether package testing, runtime or os/signal started the goroutine.
// Such goroutines are not leaks.
func isSystemGoroutine(stack string) bool {
	_, creator, _ := strings.Cut(stack, "\ncreated by ")
	for _, own := range []string{"testing.", "runtime.", "os/signal."} {
		if strings.HasPrefix(creator, own) {
			return true
		}
	}
	return false
}
