package job

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

// This file has the attempt limit and the timeout of a job: its own, or else those of its type.

// AttemptLimit dead-letters this job when its attempt n fails. It replaces the type's [MaxAttempts], but
// cannot exceed both that and the worker's Options.MaxAttempts. n must be positive. The limit is stored in
// a header, and a [Router] applies it.
func AttemptLimit(n int) Option {
	if n <= 0 {
		return invalid(fmt.Errorf("AttemptLimit: %d is not positive; pass 1 for a job without retries", n))
	}
	return Header(hook.HeaderAttemptLimit, strconv.Itoa(n))
}

// TimeLimit sets the timeout of each attempt of this job. It replaces the type's [Timeout]. In a
// [TxRouter], it cannot exceed both that and Options.Timeout. d must be positive. The limit is stored in a
// header, and a [Router] applies it.
func TimeLimit(d time.Duration) Option {
	if d <= 0 {
		return invalid(fmt.Errorf("TimeLimit: %v is not positive; pass a timeout, or remove the option", d))
	}
	return Header(hook.HeaderTimeLimit, d.String())
}

func (r *route) limits() hook.JobLimits {
	return hook.JobLimits{MaxAttempts: r.maxAttempts, Timeout: r.timeout}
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

// limitAttempts marks the last attempt of d as final. It returns the limit that applies to d, or 0.
func (r *route) limitAttempts(d *settle.Delivery) int {
	most := d.AttemptLimit() // the highest that the worker's code allows
	limit := cmp.Or(ownLimit(r, d, hook.HeaderAttemptLimit, strconv.Atoi), r.maxAttempts, most)
	switch {
	case limit == 0:
		return 0
	case d.Attempt == 0:
		r.warnedOfAttemptLimit.Do(func() {
			d.Logger().Warn("job's attempt limit has no effect: the queue does not count attempts", "max_attempts", limit,
				"hint", "set Table.Attempt or Pulsar's CountedCopies")
		})
		return 0
	case most > 0 && limit > most:
		r.warnedOfAttemptLimit.Do(func() {
			d.Logger().Warn("job's AttemptLimit has no effect: the worker's lower limit applies", "max_attempts", limit, "effective", most,
				"hint", fmt.Sprintf("set job.MaxAttempts or Options.MaxAttempts to at least %d", limit))
		})
		limit = most
	}
	// The runtime dead-letters the failure of a final attempt, and counts it for the breaker. Without most,
	// a test may have set Final.
	d.Final = d.Attempt >= limit || most == 0 && d.Final
	return limit
}

// limitTime applies the timeout of d, if it has one, and warns if an earlier deadline cuts it short.
func (r *route) limitTime(ctx context.Context, d *settle.Delivery, inTx bool) (context.Context, context.CancelFunc) {
	own := ownLimit(r, d, hook.HeaderTimeLimit, time.ParseDuration)
	timeout := cmp.Or(own, r.timeout)
	if timeout == 0 {
		return ctx, func() {}
	}
	withTimeout := hook.ReplaceTimeout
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
		hint = "a job's TimeLimit cannot extend a transaction, nor can the Timeout of a type that SQLite's queue did not see at its start; raise Options.Timeout"
	}
	r.warnedOfTimeout.Do(func() {
		d.Logger().Warn("job's timeout is cut short", "timeout", timeout, "effective", left.Round(time.Millisecond), "hint", hint)
	})
}
