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
	"github.com/settlemq/settle/internal/workflow"
)

var (
	// ErrNoRecord reports that a job has no record in which to store a result, progress or steps.
	// Only queue tables such as [sqlq.Jobs] keep one. It matches [errors.ErrUnsupported].
	ErrNoRecord = fmt.Errorf("the job has no record (%w)", errors.ErrUnsupported)

	// ErrTooLarge reports that a result or a step exceeds 1 MiB of JSON, or that a job has too many steps.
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
	defer x.noteProgress() // also after a panic
	return x.outcome(handle(x, d))
}

// progressed reports whether the run counts as attempt 1, because it has stored a new result.
func (x *execution) progressed() bool {
	s := x.steps.Load()
	return s != nil && !x.startsOnce && !s.KeepsAttempts && s.Progressed()
}

func (x *execution) noteProgress() {
	if x.progressed() {
		record.NoteProgress(x.native)
	}
}

// attempt returns the number of d's attempt since its job's last progress. x may be nil, or that of another job.
func (x *execution) attempt(d *settle.Delivery) int {
	if x != nil && x.delivery == d && x.progressed() {
		return 1
	}
	return d.Attempt
}

// outcome returns o, unless the handler's branch has stopped, or the handler has misused its steps.
func (x *execution) outcome(o settle.Outcome) settle.Outcome {
	s := x.steps.Load()
	if s == nil {
		return x.boundSnooze(o, false)
	}
	completes := o.Action() == settle.ActionAck || o.Action() == settle.ActionEvent || o.Action() == settle.ActionDrop
	v := s.Close(x.errorOf(o), completes)
	var err error
	if !v.Change.IsEmpty() {
		err = s.store(x, v.Change)
	}
	switch {
	case errors.Is(v.Fatal, steplog.ErrNewerFormat), errors.As(v.Fatal, new(*newerVersionError)):
		return x.router.unknown.awaitNewerWorker(x.delivery, x.router.UnknownGrace, v.Fatal)
	case v.Fatal != nil:
		return settle.DeadLetter(v.Fatal)
	case errors.Is(err, workflow.ErrChildRevived):
		return settle.Snooze(0)
	case err != nil:
		return x.policy.errorOutcome(x, x.delivery, fmt.Errorf("job: the end of its run: %w", err))
	case v.Wait != nil:
		if v.Postponed != "" && time.Until(v.Wait.Until) > 0 {
			x.warnOnce("step postponed until a wait is over", "step", v.Postponed,
				"hint", "return the error of the wait; to run the step during the wait, use job.Parallel")
		}
		return settle.Snooze(max(time.Until(v.Wait.Until), 0))
	case v.Err != nil:
		x.returned = v.Err
		o = x.policy.errorOutcome(x, x.delivery, v.Err)
	case completes:
		x.abandonSignals()
	}
	if step, ok := errors.AsType[*delayedError](o.Cause()); ok && o.Action() == settle.ActionRetry {
		return settle.RetryAfter(step.delay, o.Cause())
	}
	return x.boundSnooze(o, s.HasSteps())
}

// errorOf returns the error that a handler with the outcome o has returned, or would have.
func (x *execution) errorOf(o settle.Outcome) error {
	switch o.Action() {
	case settle.ActionAck, settle.ActionEvent:
		return nil
	case settle.ActionSnooze:
		return cmp.Or(x.returned, Snooze(o.Delay()))
	}
	return cmp.Or(x.returned, o.Cause(), settle.ErrNoOutcome)
}

// warnOnce logs a mistake in a handler's code once per router and job type.
func (x *execution) warnOnce(message string, attrs ...any) {
	if _, warned := x.router.warned.LoadOrStore([2]string{x.policy.name, message}, nil); !warned {
		x.delivery.Logger().Warn(message, attrs...)
	}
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
