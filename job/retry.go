package job

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
)

// A try has a time limit, because a frozen server never answers. The limit doubles each time that it
// is reached, so that a slow server still makes progress.
const (
	firstTryTimeout = 5 * time.Second
	maxTryTimeout   = 40 * time.Second
)

// pollPauses are the pauses between the tries of a statement, and between the polls of a custom queue.
var pollPauses = settle.Backoff{Min: 10 * time.Millisecond, Base: 20 * time.Millisecond, Max: time.Second}

// retryStatement calls statement until it succeeds, ctx ends, or retryable rejects its error.
func retryStatement(ctx context.Context, statement func(context.Context) error, retryable func(error) bool) error {
	timeout := firstTryTimeout
	for try := 1; ; try++ {
		limited, cancel := context.WithTimeout(ctx, timeout)
		err := statement(limited)
		if limited.Err() != nil {
			timeout = min(2*timeout, maxTryTimeout)
			if err != nil && ctx.Err() == nil && !errors.Is(err, limited.Err()) { // a hook or wrapper may hide the timeout
				err = fmt.Errorf("%w (%w)", err, limited.Err())
			}
		}
		cancel()
		if err == nil || ctx.Err() == nil && !retryable(err) {
			return err
		}
		if !ctxtime.Sleep(ctx, pollPauses.Delay(try)) {
			return fmt.Errorf("%w, after: %w", contextError(ctx), err)
		}
	}
}
