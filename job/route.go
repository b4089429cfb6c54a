package job

import (
	"cmp"
	"context"
	"fmt"
	"runtime/debug"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/overtime"
)

// route applies the settings of a type around its handler.
type route struct {
	*policy
	handle func(ctx context.Context, tx any, d *settle.Delivery) settle.Outcome
	warned sync.Once
}

func (r *route) run(ctx context.Context, tx any, d *settle.Delivery) (o settle.Outcome) {
	if r.timeout > 0 {
		var cancel context.CancelFunc
		if tx == nil {
			ctx, cancel = overtime.Replace(ctx, r.timeout, settle.ErrTimeout)
		} else {
			ctx, cancel = context.WithTimeoutCause(ctx, r.timeout, settle.ErrTimeout)
		}
		defer cancel()
	}
	switch {
	case r.maxAttempts == 0:
	case d.Attempt > r.maxAttempts: // the last attempt crashed
		return settle.DeadLetter(fmt.Errorf("job %q: %w", r.name, settle.ErrTooManyAttempts))
	case d.Attempt == r.maxAttempts:
		return r.runLast(ctx, tx, d)
	case d.Attempt == 0, d.Final:
		r.warned.Do(func() {
			d.Logger().Warn("job type's MaxAttempts has no effect", "max_attempts", r.maxAttempts,
				"hint", "set Options.MaxAttempts to at least this value")
		})
	}
	o = r.handle(ctx, tx, d)
	if r.backoff != nil && o.Action() == settle.ActionRetry && o.Delay() == 0 && !undecided(o) {
		return settle.RetryAfter(r.backoff.Delay(d.Attempt), o.Cause())
	}
	return o
}

// runLast runs the last attempt that the type allows, and turns a failure into a dead letter.
func (r *route) runLast(ctx context.Context, tx any, d *settle.Delivery) (o settle.Outcome) {
	d.Final = true
	defer func() {
		if v := recover(); v != nil {
			o = settle.DeadLetter(&settle.PanicError{Value: v, Stack: debug.Stack()})
		}
	}()
	o = r.handle(ctx, tx, d).At(d)
	switch {
	case o.Action() != settle.ActionRetry, interrupted(ctx):
		return o
	case undecided(o):
		return settle.DeadLetter(settle.ErrNoOutcome)
	}
	return settle.DeadLetter(o.Cause())
}

// undecided reports whether o is the zero Outcome. Comparing two causes could panic.
func undecided(o settle.Outcome) bool { return o.Cause() == nil && o == settle.Outcome{} }

// interrupted reports whether ctx has ended for a reason that is not the job's fault, such as a
// shutdown. The runtime then decides whether the attempt counts.
func interrupted(ctx context.Context) bool { return ctx.Err() == context.Canceled }

// outcome converts the error of a handler.
func (p *policy) outcome(d *settle.Delivery, err error) settle.Outcome {
	return cmp.Or(p.backoff, &defaultBackoff).Outcome(d.Attempt, err)
}

var defaultBackoff settle.Backoff
