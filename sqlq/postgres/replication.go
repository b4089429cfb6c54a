package postgres

import (
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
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

// checkReplicated returns an error if the last commit may exist only on the primary.
func checkReplicated(c *pgx.Conn) error {
	if c.PgConn().CustomData()[unreplicatedKey] == nil {
		return nil
	}
	return engine.Unsure(fmt.Errorf("%w: committed on the primary, but the synchronous standby did not confirm in time", settle.ErrUnconfirmed))
}
