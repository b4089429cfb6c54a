package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/hook"
)

// route applies the settings of a type around its handler.
type route struct {
	*policy
	handle  func(ctx context.Context, tx any, d *settle.Delivery) settle.Outcome
	marker  hook.JobPolicy
	takesTx bool // its handler's writes are rolled back after an interruption

	warnedOfAttemptLimit sync.Once
	warnedOfTimeout      sync.Once
	warnedOfHeader       sync.Once
	warnedOfRecord       sync.Once
}

func newRoute(p *policy, handle func(context.Context, any, *settle.Delivery) settle.Outcome) *route {
	r := &route{policy: p, handle: handle, marker: hook.JobPolicy{MaxAttempts: p.maxAttempts}}
	if p.backoff != nil {
		r.marker.Backoff = p.backoff.Delay
	}
	return r
}

func (r *route) run(ctx context.Context, router *Router, tx any, d *settle.Delivery) settle.Outcome {
	d.SetJobPolicy(&r.marker)
	limit := r.limitAttempts(d)
	once := limit == 1 && !r.takesTx
	var spent error
	if once {
		spent = r.startOnce(d)
	}
	if spent == nil && limit > 0 && d.Attempt > limit { // the last attempt crashed
		spent = settle.ErrTooManyAttempts
	}
	if spent != nil {
		return settle.DeadLetter(fmt.Errorf("job %q: %w", r.name, spent))
	}
	if once && tx == nil && !record.SyncClaim(d.Native) {
		return settle.Snooze(record.SyncPause)
	}
	ctx, cancel := r.limitTime(ctx, d, tx != nil)
	defer cancel()
	var x *execution
	o := recorded(ctx, router, r.policy, tx != nil, d, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if x, _ = ctx.(*execution); x != nil && x.delivery == d {
			x.startsOnce = once
			if err := x.fixVersion(); err != nil {
				return r.errorOutcome(x, d, err)
			}
		}
		return r.handle(ctx, tx, d)
	})
	if once && x != nil {
		o = x.stopOutcome(o)
	}
	if errors.Is(o.Cause(), ErrNoRecord) { // a step would otherwise be retried silently
		r.warnedOfRecord.Do(func() {
			d.Logger().Warn("job failed: its queue keeps no job record", "error", o.Cause(),
				"hint", "create the queue from sqlq.Jobs, and apply its migrations with Migrate")
		})
	}
	if r.backoff != nil && o.Action() == settle.ActionRetry && o.Delay() == 0 && !undecided(o) {
		return settle.RetryAfter(r.backoff.Delay(x.attempt(d)), o.Cause())
	}
	return o
}

// undecided reports whether o is the zero Outcome. Comparing two causes could panic.
func undecided(o settle.Outcome) bool { return o.Cause() == nil && o == settle.Outcome{} }

// workOutcome converts the error of a handler that was called with ctx, and keeps it for its execution.
func (p *policy) workOutcome(ctx context.Context, d *settle.Delivery, err error) settle.Outcome {
	x, _ := ctx.(*execution)
	if x != nil && x.delivery == d {
		x.returned = err
	}
	return p.errorOutcome(x, d, err)
}

// errorOutcome converts the error of a handler or a step. x may be nil.
func (p *policy) errorOutcome(x *execution, d *settle.Delivery, err error) settle.Outcome {
	return cmp.Or(p.backoff, new(d.Backoff())).Outcome(x.attempt(d), err)
}
