package job

import (
	"context"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/sqlq/engine"
)

// firstTryTimeout limits the first try of a statement.
const firstTryTimeout = 5 * time.Second

// pollPauses are the pauses between the tries of a statement, and between the polls of a custom queue.
var pollPauses = settle.Backoff{Min: 10 * time.Millisecond, Base: 20 * time.Millisecond, Max: time.Second}

// statementRetry repeats a statement until it succeeds, or retryable rejects its error.
func statementRetry(log *outage.Log, retryable func(error) bool) outage.Retry {
	return outage.Retry{Timeout: firstTryTimeout, Pause: pollPauses.Delay, Retryable: retryable, Log: log}
}

// outageLog returns the log for one statement or transaction of a step.
func (s *stepper) outageLog() *outage.Log {
	return &outage.Log{
		Failure: func(err error) {
			s.execution.delivery.Logger().Warn("step delayed by a database error; retrying", "error", err)
		},
		Recovery: func(after time.Duration) {
			s.execution.delivery.Logger().Info("step continues: database recovered", "after", after)
		},
	}
}

// waitWarnings throttles all calls of Wait together, because a process may have thousands.
var waitWarnings throttle.Gate

// waitOutageLog returns the log for one read of Wait.
func waitOutageLog(ctx context.Context, db *engine.Database) *outage.Log {
	return &outage.Log{
		Shared: &waitWarnings,
		Failure: func(err error) {
			logs.For(ctx, db.Logger).Warn("job.Wait: database unavailable; retrying", "error", err)
		},
		Recovery: func(after time.Duration) {
			logs.For(ctx, db.Logger).Info("job.Wait: database recovered", "after", after)
		},
	}
}
