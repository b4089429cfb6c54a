package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/format/steplog"
)

var (
	// ErrNoRecord reports that a job has no record in which to store a result, progress or steps.
	// Only queue tables such as [sqlq.Jobs] keep one. It matches [errors.ErrUnsupported].
	ErrNoRecord = fmt.Errorf("the job has no record (%w)", errors.ErrUnsupported)

	// ErrTooLarge reports that a result, or all steps of a job together, exceed 1 MiB of JSON.
	ErrTooLarge = record.ErrTooLarge
)

// execution is the context of one call of a handler whose job has a record.
type execution struct {
	context.Context
	router     *Router
	policy     *policy
	inTx       bool // the router has received a transaction
	startsOnce bool // its attempt limit is 1
	delivery   *settle.Delivery
	native     any                     // of the delivery
	steps      atomic.Pointer[stepper] // nil until the first step
	returned   error                   // by a Work handler; a snooze has no cause
}

type executionKey struct{}

// Value implements context.Context.
func (x *execution) Value(key any) any {
	switch key.(type) {
	case executionKey:
		return x
	case deliveryKey:
		return x.delivery
	case branchKey: // a step of another job may have called the router
		return nil
	}
	return x.Context.Value(key)
}

// executionOf returns the execution that ctx descends from.
func executionOf(ctx context.Context) (*execution, error) {
	if x, ok := ctx.Value(executionKey{}).(*execution); ok {
		return x, nil
	}
	return nil, fmt.Errorf("%w; pass the context of a job.Router's handler, and create the queue from sqlq.Jobs with all its migrations", ErrNoRecord)
}

// recorded calls handle with an execution if d has a record. On any queue table, the context has a
// value for deliveryKey.
func recorded(ctx context.Context, router *Router, p *policy, inTx bool, d *settle.Delivery, handle settle.Handler) settle.Outcome {
	if record.Of(d.Native) == nil {
		if _, isRow := d.Native.(record.Source); isRow {
			ctx = context.WithValue(ctx, deliveryKey{}, d)
		}
		return handle(ctx, d)
	}
	x := &execution{Context: ctx, router: router, policy: p, inTx: inTx, delivery: d, native: d.Native}
	return x.outcome(handle(x, d))
}

// outcome returns o, unless the handler's branch has stopped at a wait, or the handler has misused its steps.
func (x *execution) outcome(o settle.Outcome) settle.Outcome {
	s := x.steps.Load()
	if s == nil || !s.loaded.Load() {
		return x.boundSnooze(o, false)
	}
	s.mu.Lock()
	fatal := s.fatal
	stopped := s.root.stopped
	hasSteps := s.column.HasSteps()
	s.mu.Unlock()
	failure := failureIn(cmp.Or(x.returned, o.Cause()))
	switch {
	case fatal != nil:
		return settle.DeadLetter(fatal)
	case stopped == nil:
		return x.boundSnooze(o, hasSteps)
	case failure == nil:
		return s.waitOutcome()
	case o.Action() == settle.ActionSnooze: // the handler has joined the failure with the error of a wait
		return x.policy.errorOutcome(x.delivery, failure)
	}
	return o
}

// waitOutcome returns the outcome of a job that waits, and logs the work that this postpones.
func (s *stepper) waitOutcome() settle.Outcome {
	s.mu.Lock()
	wake := s.wake
	failed := s.failed
	postponed := s.postponed
	if s.cutShort { // the next worker repeats the step that a shutdown has aborted
		wake, failed = time.Now(), nil
	}
	s.mu.Unlock()
	if failed != nil {
		s.execution.delivery.Logger().Warn("job waits despite a failed step", "error", failed.err, "until", wake,
			"hint", "the step runs again when the job continues; to fail the job, return the step's error")
	}
	if postponed != "" && time.Until(wake) > 0 {
		s.execution.warnOnce("step postponed until a wait is over", "step", postponed,
			"hint", "return the error of the wait; to run the step during the wait, use job.Parallel")
	}
	return settle.Snooze(max(time.Until(wake), 0))
}

// warnOnce logs a mistake in a handler's code once per router and job type.
func (x *execution) warnOnce(message string, attrs ...any) {
	if _, warned := x.router.warned.LoadOrStore([2]string{x.policy.name, message}, nil); !warned {
		x.delivery.Logger().Warn(message, attrs...)
	}
}

// run identifies this run among those of its job.
func (x *execution) run() steplog.Run {
	return steplog.Run{Attempt: x.delivery.Attempt, Snoozes: x.delivery.Snoozes}
}

// boundSnooze returns o, or a dead letter if o snoozes a job with a stored step past its expiry. The
// runtime does not drop such a job, so nothing else would end its snoozes.
func (x *execution) boundSnooze(o settle.Outcome, hasSteps bool) settle.Outcome {
	if o.Action() == settle.ActionSnooze && x.expiresWithin(o.Delay()) && (hasSteps || steplog.Resumed(x.native)) {
		return settle.DeadLetter(x.snoozedPastExpiry())
	}
	if o.Action() == settle.ActionSnooze {
		record.ExplainSnooze(x.native, snoozeText(x.returned))
	}
	return o
}

// snoozeText returns the text that err adds to the snooze that it wraps, or "".
func snoozeText(err error) string {
	snooze, ok := errors.AsType[*settle.SnoozeError](err)
	if !ok {
		return ""
	}
	before, after, _ := strings.Cut(err.Error(), snooze.Error())
	return strings.Trim(strings.TrimRight(before, ": \n")+after, ": \n")
}

func (x *execution) expiresWithin(d time.Duration) bool {
	return !x.delivery.Expires.IsZero() && time.Until(x.delivery.Expires) <= d
}

func (x *execution) snoozedPastExpiry() error {
	return fmt.Errorf("job %q has stored a step and snoozed past its expiry: %w", x.policy.name, settle.ErrExpired)
}
