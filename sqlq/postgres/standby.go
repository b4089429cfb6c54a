package postgres

import (
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file is about synchronous replication. A commit waits for the standby then. If somebody ends that wait, as the driver does when a context ends, the
// server says that it has committed, and in a notice that the standby may not have it.

// aloneKey is where a connection has that a commit of its did not wait to the end.
const aloneKey = "settle.alone"

// noteAlone is told of each notice of a connection.
func noteAlone(c *pgconn.PgConn, n *pgconn.Notice) {
	if n.Routine == "SyncRepWaitForLSN" {
		c.CustomData()[aloneKey] = true
	}
}

// standsAlone returns an error if what was committed last may be on this server alone.
func standsAlone(c *pgx.Conn) error {
	if c.PgConn().CustomData()[aloneKey] == nil {
		return nil
	}
	return engine.Unsure(fmt.Errorf("%w: committed on the primary, but the synchronous standby did not confirm in time", settle.ErrUnconfirmed))
}
