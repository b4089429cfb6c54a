package outage

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/throttle"
)

// persistentFailures is the number of consecutive failures at which a check is reported.
const persistentFailures = 3

// Task describes the work of a [Check] for the log.
type Task struct {
	Name   string
	Effect string // what is lost while it fails
	Once   bool   // nothing repeats the work soon, so its first failure is reported
}

// Check reports background work that has no caller to return its error to. It warns once when the work
// keeps failing, so that a missing privilege does not fill the log, and logs the recovery. The zero
// value is ready to use, and safe for concurrent use.
type Check struct {
	failures atomic.Int64 // consecutive
	since    Memory
	warned   atomic.Bool
	warnings throttle.Gate // for work that fails intermittently
}

// Record takes the result of one run. It ignores [errors.ErrUnsupported], and any error after ctx has
// ended. Pass the context that ends at shutdown, not the one with the run's time limit.
func (c *Check) Record(ctx context.Context, logger *slog.Logger, task Task, err error) {
	if err == nil {
		c.failures.Store(0)
		after := c.since.Ends()
		if c.warned.Swap(false) {
			logs.For(ctx, logger).Info("background check recovered", "check", task.Name, "after", after.Round(time.Millisecond))
		}
		return
	}
	if ctx.Err() != nil || errors.Is(err, errors.ErrUnsupported) {
		return
	}
	c.since.Begins()
	failures := c.failures.Add(1)
	if failures < persistentFailures && !task.Once {
		return
	}
	if !c.warned.Load() && c.warnings.Allow(logInterval) {
		c.warned.Store(true)
		logs.For(ctx, logger).Warn("background check failed", "check", task.Name, "failures", failures, "error", err, "effect", task.Effect)
	}
}

// Suspect reports whether the work has failed, but not yet often enough for a warning.
func (c *Check) Suspect() bool {
	failures := c.failures.Load()
	return failures > 0 && failures < persistentFailures
}
