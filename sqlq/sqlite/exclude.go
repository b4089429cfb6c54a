package sqlite

import (
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// ScanWindow implements schema.Dialect.
func (dialect) ScanWindow(l *schema.Layout, w schema.Window, columns string) string {
	query := func(start string) string {
		return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY %s LIMIT +:limit", columns, l.Ref(), where(start, w.Where(l)), claimOrder(l, "t"))
	}
	id := "t." + l.Q(schema.RoleID) + " >= :floor_id"
	at := "t." + l.Q(schema.RoleRetryAfter)
	switch {
	case !w.From:
		return query("")
	case !w.Timed(l):
		return query(id)
	}
	// A row value would seek by the time alone, and then scan all rows that were inserted together.
	return fmt.Sprintf("SELECT * FROM (%s) UNION ALL SELECT * FROM (%s) LIMIT +:limit", query(at+" = :floor AND "+id), query(at+" > :floor"))
}

// ClaimListed implements schema.Dialect. IS TRUE keeps the planner from the claim index.
func (d dialect) ClaimListed(l *schema.Layout) string {
	id := "t." + l.Q(schema.RoleID)
	return claim(l, fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND (%s) IS TRUE", id, l.Ref(), d.Among(l, id), where(l.Mine("t"), due(l, "t"), unleased(l, "t"))))
}
