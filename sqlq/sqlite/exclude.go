package sqlite

import (
	"fmt"

	"github.com/settlemq/settle/sqlq/engine"
)

var _ engine.Excluder = dialect{}

// ScanWindow implements engine.Excluder.
func (dialect) ScanWindow(l *engine.Layout, w engine.Window, columns string) string {
	query := func(start string) string {
		return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY %s LIMIT +:limit", columns, l.Ref(), where(start, w.Where(l)), claimOrder(l, "t"))
	}
	id := "t." + l.Q(engine.RoleID) + " >= :floor_id"
	at := "t." + l.Q(engine.RoleRetryAfter)
	switch {
	case !w.From:
		return query("")
	case !w.Timed(l):
		return query(id)
	}
	// A row value would seek by the time alone, and then scan all rows that were inserted together.
	return fmt.Sprintf("SELECT * FROM (%s) UNION ALL SELECT * FROM (%s) LIMIT +:limit", query(at+" = :floor AND "+id), query(at+" > :floor"))
}

// ClaimListed implements engine.Excluder. IS TRUE keeps the planner from the claim index.
func (d dialect) ClaimListed(l *engine.Layout) string {
	id := "t." + l.Q(engine.RoleID)
	return claim(l, fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND (%s) IS TRUE", id, l.Ref(), d.Among(l, id), where(l.Mine("t"), due(l, "t"), unleased(l, "t"))))
}
