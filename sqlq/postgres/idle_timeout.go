package postgres

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file lets the server end a transaction whose client is lost. A pipeline that includes its commit
// needs no limit.

// lowerIdleTimeout ends with the transaction, so it is safe on a wrapped pool and behind a pooler.
const lowerIdleTimeout = "SELECT set_config('idle_in_transaction_session_timeout', $1::text, true) " +
	"WHERE current_setting('idle_in_transaction_session_timeout')::interval NOT BETWEEN '1ms' AND $1::text::interval"

// idleStep returns the step that limits a transaction's idle time, unless a stricter limit applies.
func idleStep(idle time.Duration) engine.Step {
	return engine.Step{SQL: lowerIdleTimeout, Args: []any{strconv.FormatInt(idle.Milliseconds(), 10) + "ms"}}
}

// BeginLimited is like Begin, but the server ends the session if the transaction is idle for too long.
func (c *conn) BeginLimited(ctx context.Context, idle time.Duration, first ...engine.Step) (engine.Tx, error) {
	return c.Begin(ctx, slices.Concat([]engine.Step{idleStep(idle)}, first)...)
}
