package control

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
)

// startTimeout equals the default of Runtime.StartTimeout.
const startTimeout = 30 * time.Second

var startBackoff = settle.Backoff{Base: 100 * time.Millisecond, Max: 2 * time.Second}

// awaitDatabase retries a call of start-up code on the errors that Runtime.Run retries, until the
// deadline of ctx or for startTimeout.
func (c *Control) awaitDatabase(ctx context.Context, call func(context.Context) error) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, startTimeout)
		defer cancel()
	}
	for try := 1; ; try++ {
		err := call(ctx)
		config, invalid := errors.AsType[*settle.ConfigError](err)
		if err == nil || ctx.Err() != nil || invalid && !config.MayPass || !c.store.DB.Unavailable(err) {
			return err
		}
		if try == 1 {
			c.logger.Warn("control: database unavailable at start; retrying", "error", err)
		}
		if !ctxtime.Sleep(ctx, startBackoff.Delay(try)) {
			return errors.Join(err, context.Cause(ctx))
		}
	}
}
