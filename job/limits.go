package job

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/overtime"
	"github.com/settlemq/settle/internal/typed"
)

// This file has the attempt limit and the timeout of a job: its own, or else those of its type.

// AttemptLimit dead-letters this job when its attempt n fails. It replaces the type's [MaxAttempts], but
// cannot exceed Options.MaxAttempts. n must be positive. The limit is stored in a header, and a [Router]
// applies it.
func AttemptLimit(n int) Option {
	if n <= 0 {
		return invalid(fmt.Errorf("AttemptLimit: %d is not positive; pass 1 for a job without retries", n))
	}
	return Header(typed.HeaderAttemptLimit, strconv.Itoa(n))
}

// TimeLimit sets the timeout of each attempt of this job. It replaces the type's [Timeout] and follows
// the same rules. d must be positive. The limit is stored in a header, and a [Router] applies it.
func TimeLimit(d time.Duration) Option {
	if d <= 0 {
		return invalid(fmt.Errorf("TimeLimit: %v is not positive; pass a timeout, or remove the option", d))
	}
	return Header(typed.HeaderTimeLimit, d.String())
}

// ownLimit returns the limit in a header of d, or zero if it is absent or invalid.
func ownLimit[N int | time.Duration](r *route, d *settle.Delivery, header string, parse func(string) (N, error)) N {
	text := d.Headers.Get(header)
	if text == "" {
		return 0
	}
	if limit, err := parse(text); err == nil && limit > 0 {
		return limit
	}
	r.warnedOfHeader.Do(func() {
		d.Logger().Warn("job's limit ignored: invalid header", "header", header, "value", fmt.Sprintf("%.100s", text),
			"hint", `write a positive value, such as "3" for attempts or "90s" for a time`)
	})
	return 0
}

// limitAttempts marks the last attempt of d as final. It reports whether d is beyond its limit, which
// happens if the last attempt crashed.
func (r *route) limitAttempts(d *settle.Delivery) (exceeded bool) {
	own := ownLimit(r, d, typed.HeaderAttemptLimit, strconv.Atoi)
	limit := cmp.Or(own, r.maxAttempts)
	switch {
	case limit == 0:
	case d.Attempt > limit:
		return true
	case d.Attempt == limit:
		d.Final = true // the runtime dead-letters a failure, and counts it for the breaker
	case d.Attempt == 0, d.Final, cmp.Or(typed.AttemptLimit(d), limit) < limit:
		if own > 0 {
			r.warnedOfAttemptLimit.Do(func() { warnOfIgnoredLimit(d, "job's AttemptLimit", limit) })
		} else {
			r.warnedOfMaxAttempts.Do(func() { warnOfIgnoredLimit(d, "job type's MaxAttempts", limit) })
		}
	}
	return false
}

// warnOfIgnoredLimit logs that a setting's attempt limit cannot apply to d, and which limit applies instead.
func warnOfIgnoredLimit(d *settle.Delivery, setting string, limit int) {
	hint := fmt.Sprintf("set Options.MaxAttempts to at least %d", limit)
	if d.Attempt == 0 {
		d.Logger().Warn(setting+" has no effect: the queue does not count attempts", "max_attempts", limit, "hint", hint)
		return
	}
	effective := cmp.Or(typed.AttemptLimit(d), d.Attempt) // outside a runtime, d is the final attempt
	d.Logger().Warn(setting+" has no effect: the queue's lower limit applies", "max_attempts", limit, "effective", effective, "hint", hint)
}

// limitTime applies the timeout of d, if it has one, and warns if an earlier deadline cuts it short.
func (r *route) limitTime(ctx context.Context, d *settle.Delivery, inTx bool) (context.Context, context.CancelFunc) {
	own := ownLimit(r, d, typed.HeaderTimeLimit, time.ParseDuration)
	timeout := cmp.Or(own, r.timeout)
	if timeout == 0 {
		return ctx, func() {}
	}
	withTimeout := overtime.Replace
	if inTx {
		withTimeout = context.WithTimeoutCause
	}
	began := time.Now()
	ctx, cancel := withTimeout(ctx, timeout, settle.ErrTimeout)
	deadline, _ := ctx.Deadline()
	tolerance := timeout / 10 // an equal Options.Timeout has begun slightly earlier
	if left := deadline.Sub(began); left < timeout-tolerance {
		r.warnOfCutTimeout(d, timeout, left, inTx)
	}
	return ctx, cancel
}

func (r *route) warnOfCutTimeout(d *settle.Delivery, timeout, left time.Duration, inTx bool) {
	hint := "a middleware or wrapper sets an earlier deadline; raise or remove it"
	if inTx {
		hint = "Options.Timeout bounds the transaction; raise it, or use a job.Router and write with job.StepTx"
	}
	r.warnedOfTimeout.Do(func() {
		d.Logger().Warn("job's timeout is cut short", "timeout", timeout, "effective", left.Round(time.Millisecond), "hint", hint)
	})
}
