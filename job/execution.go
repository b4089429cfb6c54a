package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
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
	router   *Router
	policy   *policy
	inTx     bool // the router has received a transaction
	delivery *settle.Delivery
	native   any                     // of the delivery
	steps    atomic.Pointer[stepper] // nil until the first step
	returned error                   // by a Work handler; a snooze has no cause
}

type executionKey struct{}

// Value implements context.Context.
func (x *execution) Value(key any) any {
	switch key.(type) {
	case executionKey:
		return x
	case deliveryKey:
		return x.delivery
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

// outcome returns o, unless the handler has reached a [Sleep] that is not over. It returns a dead letter
// after errNameRace, which the handler may have dropped and the next run would not detect.
func (x *execution) outcome(o settle.Outcome) settle.Outcome {
	s := x.steps.Load()
	if s == nil {
		return x.boundSnooze(o, false)
	}
	s.mu.Lock()
	stopped := s.stopped
	sleeps := s.sleeps
	sleeps.failures = slices.Clone(sleeps.failures) // an abandoned step may still change them
	s.mu.Unlock()
	sleeps.resumeCancelled(cmp.Or(x.returned, o.Cause()))
	switch {
	case errors.Is(stopped, errNameRace):
		return settle.DeadLetter(stopped)
	case !sleeps.wake.IsZero():
		return x.sleepOutcome(&sleeps, o)
	case sleeps.interrupted && o.Action() != settle.ActionRetry && o.Action() != settle.ActionSnooze:
		return settle.Snooze(0) // o would end the job without its sleep
	}
	return x.boundSnooze(o, len(s.current().Entries) > 0)
}

// boundSnooze returns o, or a dead letter if o snoozes a job with a stored step past its expiry. The
// runtime does not drop such a job, so nothing else would end its snoozes.
func (x *execution) boundSnooze(o settle.Outcome, hasSteps bool) settle.Outcome {
	expires := x.delivery.Expires
	if o.Action() != settle.ActionSnooze || expires.IsZero() || o.Delay() < time.Until(expires) || !hasSteps && !steplog.Resumed(x.native) {
		return o
	}
	return settle.DeadLetter(fmt.Errorf("job %q has stored a step and snoozed past its expiry: %w", x.policy.name, settle.ErrExpired))
}
