package mysql

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file lets the server end a transaction whose client is lost. Even a text that includes its COMMIT
// needs the limit, because an error leaves its transaction open.
//
// The server has no setting that ends with a transaction. So a user variable keeps the session's own
// value, which the transaction's last statement restores. Both statements can be repeated. If the value
// cannot be restored, the connection is closed instead of returned to the pool.

// mariaDBIdleSettings replace wait_timeout during a transaction, unless they are zero.
var mariaDBIdleSettings = []string{"idle_transaction_timeout", "idle_write_transaction_timeout", "idle_readonly_transaction_timeout"}

var (
	// lowerIdleTimeouts is a format whose argument is the limit in seconds.
	lowerIdleTimeouts   = setIdleTimeouts("@settle_NAME = COALESCE(@settle_NAME, @@NAME), @@NAME = CAST(LEAST(@@NAME, %[1]d) AS UNSIGNED)")
	restoreIdleTimeouts = setIdleTimeouts("@@NAME = CAST(COALESCE(@settle_NAME, @@NAME) AS UNSIGNED), @settle_NAME = NULL")
)

// setIdleTimeouts returns a statement that has the assignments for each setting in place of NAME. Only
// MariaDB runs the comment.
func setIdleTimeouts(assignments string) string {
	text := "SET " + strings.ReplaceAll(assignments, "NAME", "wait_timeout") + " /*M! "
	for _, name := range mariaDBIdleSettings {
		text += ", " + strings.ReplaceAll(assignments, "NAME", name)
	}
	return text + " */"
}

// beginLimited is like [conn.begin], but also lowers the session's idle timeouts. If each statement is sent
// alone, the limit must come first. A text of several must not begin with SET: a proxy that routes it by its
// first statement would send it to every server.
func (c *conn) beginLimited(idle time.Duration) []string {
	c.limited = true
	lower := fmt.Sprintf(lowerIdleTimeouts, int(math.Ceil(idle.Seconds())))
	if c.multi {
		return append(c.begin(), lower)
	}
	return append([]string{lower}, c.begin()...)
}

// transactLimited runs steps in a transaction that has an idle limit.
func (c *conn) transactLimited(ctx context.Context, steps []driver.Step) error {
	return c.finish(ctx, c.beginLimited(c.pool.line.IdleTimeout(ctx)), steps, nil)
}

// BeginLimited is like Begin, but the server ends the session if the transaction is idle for too long.
// The transaction is never a handler's.
func (c *conn) BeginLimited(ctx context.Context, idle time.Duration, first ...driver.Step) (driver.Tx, error) {
	return c.beginWith(ctx, c.beginLimited(idle), first)
}

// beginProbe begins the transaction of a start-up check, whose metadata locks would block a migration.
func beginProbe(ctx context.Context, on driver.Conn) (driver.Tx, error) {
	if c, ok := on.(*conn); ok {
		return c.BeginLimited(ctx, admission.DefaultIdleTimeout)
	}
	return on.Begin(ctx)
}
