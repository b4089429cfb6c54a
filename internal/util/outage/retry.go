package outage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// ErrTryTimeout is added to the error of a try that has reached its time limit, because a driver or
// hook may hide the timeout.
var ErrTryTimeout = fmt.Errorf("the try took too long: %w", context.DeadlineExceeded)

// maxTimeoutFactor bounds the growth of Retry.Timeout for calls that are never slow.
const maxTimeoutFactor = 8

// Retry repeats a call while its server is unavailable.
type Retry struct {
	// Timeout limits a try, because a frozen server never answers. The limit doubles each time that
	// it is reached, so that a slow server still makes progress. Zero means no limit.
	Timeout time.Duration
	// Limit applies Timeout to a try. The default is [context.WithTimeout].
	Limit func(context.Context, time.Duration) (context.Context, context.CancelFunc)
	// MayBeSlow is for a call that can take any time on a healthy server. Its limit grows without
	// bound. If the context has a deadline, that alone limits the first try, because too little time
	// might remain for a second.
	MayBeSlow bool
	// Pause returns the pause after a try. The first try is 1.
	Pause func(try int) time.Duration
	// Retryable reports whether to try again. It is called once for each failed try, unless the
	// context has ended.
	Retryable func(error) bool
	// Log receives the errors that are retried, and the success. It may be nil.
	Log *Log
}

// Do calls try until it succeeds, ctx ends, or Retryable rejects its error. If ctx ends, the error
// matches ctx.Err(), its cause and the last error. The context of a try ends when the try returns, so
// a transaction that outlives the try must not depend on it.
func (r Retry) Do(ctx context.Context, try func(context.Context) error) error {
	timeout := r.Timeout
	_, hasDeadline := ctx.Deadline()
	for n := 1; ; n++ {
		var err error
		if timeout == 0 || n == 1 && r.MayBeSlow && hasDeadline {
			err = try(ctx)
		} else {
			err = r.tryWithin(ctx, timeout, try)
		}
		if err == nil {
			r.Log.Succeeded()
			return nil
		}
		if ctx.Err() == nil {
			if !r.Retryable(err) {
				return err
			}
			r.Log.Failed(err)
		}
		if !ctxtime.Sleep(ctx, r.Pause(n)) || ctx.Err() != nil {
			return fmt.Errorf("%w, after: %w", ctxtime.Err(ctx), err)
		}
		if errors.Is(err, ErrTryTimeout) {
			timeout = r.longer(timeout)
		}
	}
}

func (r Retry) longer(timeout time.Duration) time.Duration {
	if r.MayBeSlow {
		return 2 * timeout
	}
	return backoff.Next(timeout, maxTimeoutFactor*r.Timeout)
}

func (r Retry) tryWithin(ctx context.Context, timeout time.Duration, try func(context.Context) error) error {
	limit := r.Limit
	if limit == nil {
		limit = context.WithTimeout
	}
	limited, cancel := limit(ctx, timeout)
	defer cancel()
	err := try(limited)
	// A connection's deadline can fire before the context's timer, so also ask the clock.
	deadline, timed := limited.Deadline()
	expired := limited.Err() != nil || timed && !time.Now().Before(deadline)
	if err != nil && ctx.Err() == nil && expired {
		return fmt.Errorf("%w (%w)", err, ErrTryTimeout)
	}
	return err
}
