package table

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Reachable reports whether the database answers a query that reads no table. Call it after a failure,
// to distinguish an outage from a problem of the table. The error cannot show that: a locked table and
// a frozen server both cause a timeout.
func (t *Table) Reachable(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, consume.PingTimeout)
	defer cancel()
	_, err := t.QueryRow(ctx, t.DB.DB, "SELECT 1", schema.Args{}, new(int))
	return err == nil
}
