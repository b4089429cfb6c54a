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

// goroutines returns the stack of every goroutine but the caller's, by its
// first words, "goroutine 7": a number is never used again.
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

// newGoroutines returns what lists the stacks of all goroutines that begin from now on and still run.
func newGoroutines() func() []string {
	before := goroutines()
	return func() (left []string) {
		for name, stack := range goroutines() {
			if _, ok := before[name]; !ok && !isOfTests(stack) {
				left = append(left, stack)
			}
		}
		return left
	}
}

var labels atomic.Int64

// ownGoroutines is newGoroutines for those that come from the caller: a goroutine inherits the profiler's labels of the one that starts it.
func ownGoroutines() func() []string {
	label := fmt.Sprint("settletest-", labels.Add(1))
	pprof.SetGoroutineLabels(pprof.WithLabels(context.Background(), pprof.Labels("case", label)))
	return func() []string {
		pprof.SetGoroutineLabels(context.Background()) // who asks is none of them
		var profile strings.Builder
		_ = pprof.Lookup("goroutine").WriteTo(&profile, 1) // to memory
		return slices.DeleteFunc(strings.Split(profile.String(), "\n\n"), func(stack string) bool { return !strings.Contains(stack, strconv.Quote(label)) })
	}
}

// leftBehind waits until none of some goroutines runs, and returns the stacks of those that still do at the deadline.
func leftBehind(running func() []string, deadline time.Duration) string {
	end := time.Now().Add(deadline)
	for pause := time.Millisecond; ; pause = min(2*pause, 50*time.Millisecond) {
		if left := running(); len(left) == 0 || time.Now().After(end) {
			return strings.Join(left, "\n\n")
		}
		time.Sleep(pause)
	}
}

// isOfTests reports whether the goroutine is one that package testing or the
// runtime started, which come and go by themselves.
func isOfTests(stack string) bool {
	_, creator, _ := strings.Cut(stack, "\ncreated by ")
	for _, own := range []string{"testing.", "runtime.", "os/signal."} {
		if strings.HasPrefix(creator, own) {
			return true
		}
	}
	return false
}
