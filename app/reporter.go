package app

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/internal/util/throttle"
)

const (
	maxWaitingReports = 1000
	reportTimeout     = 10 * time.Second // for the context of one call
	flushTimeout      = 2 * time.Second  // for all reports that remain after the drain
)

// reporter calls Config.OnFailure for one failure at a time. It uses a separate goroutine, because an
// observer that blocks would delay the settlement of other messages.
type reporter struct {
	onFailure func(context.Context, Failure)
	logger    func() *slog.Logger // Runtime.Logger may change until Run

	overflows throttle.Gate
	panicked  throttle.Gate

	mu      sync.Mutex // guards the fields below
	waiting []func()
	done    chan struct{} // closed when the goroutine ends; nil while there is none
	dropped int
}

// add queues a report without blocking. It drops the report if too many are waiting.
func (r *reporter) add(ctx context.Context, f Failure) {
	r.mu.Lock()
	if len(r.waiting) >= maxWaitingReports {
		r.dropped++
		dropped := r.dropped
		r.mu.Unlock()
		if r.overflows.Allow(time.Minute) {
			r.logger().Warn("failure reports dropped: OnFailure is too slow", "total_dropped", dropped, "hint", slowReporterHint)
		}
		return
	}
	defer r.mu.Unlock()
	r.waiting = append(r.waiting, func() { r.call(ctx, f) })
	if r.done == nil {
		r.done = make(chan struct{})
		go r.run()
	}
}

const slowReporterHint = "the messages are not affected; make Config.OnFailure return sooner, for example by sending in the background"

// run delivers reports until none is waiting.
func (r *reporter) run() {
	for report := r.next(); report != nil; report = r.next() {
		var call sync.WaitGroup
		call.Go(report) // runtime.Goexit then ends only this call
		call.Wait()
	}
}

// next removes and returns the oldest report. If there is none, it returns nil, and run must end.
func (r *reporter) next() func() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.waiting) == 0 {
		close(r.done)
		r.done = nil
		return nil
	}
	report := r.waiting[0]
	r.waiting[0] = nil
	r.waiting = r.waiting[1:]
	return report
}

// call calls OnFailure with the values of the handler's context, which has ended.
func (r *reporter) call(ctx context.Context, f Failure) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reportTimeout)
	defer cancel()
	err := panics.Call("Config.OnFailure", func() error {
		r.onFailure(ctx, f)
		return nil
	})
	if err != nil && r.panicked.Allow(time.Minute) {
		r.logger().Error("callback panicked", "callback", "Config.OnFailure", "error", err)
	}
}

// flush waits up to flushTimeout for the remaining reports, and then drops those that have not begun.
func (r *reporter) flush() {
	r.mu.Lock()
	done := r.done
	r.mu.Unlock()
	if done == nil {
		return
	}
	select {
	case <-done:
		return
	case <-time.After(flushTimeout):
	}
	r.mu.Lock()
	r.dropped += len(r.waiting)
	r.waiting = nil
	dropped := r.dropped
	r.mu.Unlock()
	r.logger().Warn("shutdown stopped waiting for OnFailure", "total_dropped", dropped, "hint", slowReporterHint)
}
