package job

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/workflow/history"
)

// Sleep suspends the job until d after the first call with this name, and then returns nil. The end of
// the sleep is stored like a [Step], and Sleep has the same errors.
//
// Sleep is a wait, like [Signal.Await], [Type.Call] and [Type.Map]. Until a wait is over, it immediately
// returns an error that wraps a [*settle.SnoozeError], which the handler must return. The job is snoozed,
// so it frees its worker and spends no attempt, and the handler later runs again from the start. After that
// error, no further step starts with the same context, and the job waits even if the handler replaces or
// drops the error. Cancelling ctx does not end a wait.
//
// A wait must not overlap another call with the same context; see [ErrOverlap]. To wait during other work,
// use [Parallel].
func Sleep(ctx context.Context, name string, d time.Duration) error {
	return wait(ctx, name, steplog.Sleep, func(ctx context.Context, c *stepCall) error {
		entry := c.Entry
		if entry.At.IsZero() {
			entry.At = time.Now().UTC()
			entry.Until = entry.At.Add(d)
			if err := c.store(ctx, history.Storing(entry)); err != nil {
				return err
			}
		}
		if time.Until(entry.Until) > 0 {
			return c.waitUntil(entry.Status(), entry.Until)
		}
		return nil
	})
}

// wait runs the call of a wait. check returns nil if the wait is over, and otherwise the result of
// [stepCall.waitUntil].
//
// A handler may ignore the error of a wait, and a shutdown must not make it skip the wait. So check gets a context
// that ends only some time after the handler's.
func wait(ctx context.Context, name, kind string, check func(context.Context, *stepCall) error) error {
	if x, err := executionOf(ctx); err == nil {
		var cancel context.CancelFunc
		ctx, cancel = ctxtime.Outlive(context.WithoutCancel(ctx), x, storeTimeout)
		defer cancel()
	}
	c := newCall(name, kind, nil)
	c.isWait = true
	return c.do(ctx, func() error {
		if !c.Entry.At.IsZero() { // a stored wait may return without a write
			if err := c.storeCarried(ctx); err != nil {
				return err
			}
		}
		err := check(ctx, c)
		if failed := c.storeCarried(ctx); failed != nil {
			return errors.Join(err, failed)
		}
		if err == nil {
			c.ending = history.Finished
		}
		return err
	})
}
