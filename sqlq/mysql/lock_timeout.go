package mysql

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq/internal/admission"
)

// withLockTimeout returns head, which may begin a transaction, with the lock timeout of the call under ctx.
// The sessions of the consumers' pool start with one second. The server has no setting that ends with the
// transaction, so a session that has had a longer timeout sets it for each transaction from then on.
func (c *conn) withLockTimeout(ctx context.Context, head []string) []string {
	if len(head) == 0 || c.driverConn == nil {
		return head
	}
	seconds := max(1, int(admission.CallOf(ctx).LockTimeout/time.Second))
	if seconds == 1 && !c.driverConn.hadLongerWaits {
		return head
	}
	c.driverConn.hadLongerWaits = true
	return append(slices.Clip(head), fmt.Sprint("SET SESSION innodb_lock_wait_timeout = ", seconds)) // last; see [conn.beginLimited]
}

// DeclineLockWaits returns the statements that make MariaDB fail instead of waiting for a row lock, and that
// restore the session's timeout. MySQL's shortest timeout is a second, so they have no effect there.
func (dialect) DeclineLockWaits() (set, restore string) {
	return "SET @settle_wait = @@innodb_lock_wait_timeout /*M! , innodb_lock_wait_timeout = 0 */",
		"SET @settle_wait = @settle_wait /*M! , innodb_lock_wait_timeout = @settle_wait */"
}
