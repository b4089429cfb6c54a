package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file handles synchronous replication, where a commit waits for a standby. If that wait is
// cancelled, as pgx does when a context ends, the server reports success. Only a notice says that
// the standby may lack the commit.

// unreplicatedKey is the CustomData key that marks a commit whose wait was cancelled.
const unreplicatedKey = "settle.alone"

// noteUnreplicated is the OnNotice handler that sets unreplicatedKey.
func noteUnreplicated(c *pgconn.PgConn, n *pgconn.Notice) {
	if n.Routine == "SyncRepWaitForLSN" {
		c.CustomData()[unreplicatedKey] = true
	}
}

// checkReplicated returns an error if the last commit, which ran under ctx, may exist only on the primary.
// A wrapped pool does not pass its notices on, and may have sent a cancel request if ctx has ended.
func checkReplicated(ctx context.Context, c *pgx.Conn) error {
	data := c.PgConn().CustomData()
	mayBeCancelled := data[watcherKey] == nil && ctx.Err() != nil
	if data[unreplicatedKey] == nil && !mayBeCancelled {
		return nil
	}
	return driver.Unsure(fmt.Errorf("%w: committed on the primary, but a synchronous standby may not have confirmed it", settle.ErrUnconfirmed))
}
