package control

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/dberr"
)

var startBackoff = settle.Backoff{Base: 100 * time.Millisecond, Max: 2 * time.Second}

// awaitDatabase retries a call of start-up code on the errors that Runtime.Run retries, until the
// deadline of ctx or for the default of Runtime.StartTimeout.
func (c *Control) awaitDatabase(ctx context.Context, call func(context.Context) error) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, hook.DefaultStartTimeout)
		defer cancel()
	}
	retry := outage.Retry{
		Timeout:   callTimeout,
		MayBeSlow: true, // it may wait for a lock
		Pause:     startBackoff.Delay,
		Retryable: c.retryableAtStart,
		Log: &outage.Log{
			Failure:  func(err error) { c.logger.Warn("control: database unavailable at start; retrying", "error", err) },
			Recovery: func(after time.Duration) { c.logger.Info("control: database recovered at start", "after", after) },
		},
	}
	return retry.Do(ctx, call)
}

func (c *Control) retryableAtStart(err error) bool {
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && !config.Transient {
		return false
	}
	return errors.Is(err, outage.ErrTryTimeout) || dberr.Classify(c.store.DB.Dialect, err).Retryable()
}
