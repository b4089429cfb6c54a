package admin

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// sortedIDs returns a query for the ids of the rows t that meet a condition, by age. way is "" or " DESC",
// and limit is 0 for all rows. byIndex reports that the rows are found in the claim index. That index
// orders rows only within a priority, so a limited query merges the first rows of each priority.
func (at *deadStore) sortedIDs(ctx context.Context, l *schema.Layout, where, way string, limit int, byIndex bool) (string, error) {
	d := schema.DialectOf(l)
	id := l.Out(schema.RoleID, "t")
	order := " ORDER BY t." + strings.Join(at.order, way+", t.") + way
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s%s", id, l.Ref(), where, order)
	if limit == 0 {
		return text, nil
	}
	if !byIndex || !l.Has(schema.RolePriority) {
		return d.First(text, limit), nil
	}
	var err error
	if l.Index, err = d.Index(ctx, at.q.db.DB, l); err != nil {
		return "", err
	}
	levels, err := (&jobs{messages: &messages{q: at.q}, l: l}).levels(ctx)
	if err != nil || len(levels) == 0 || len(levels) == schema.MaxLevels {
		return d.First(text, limit), err
	}
	var tests []string
	for _, level := range levels {
		tests = append(tests, fmt.Sprint("= ", level))
	}
	if !l.Column(schema.RolePriority).NotNull {
		tests = append(tests, "IS NULL")
	}
	var parts []string
	for _, test := range tests {
		priority := fmt.Sprintf(" AND t.%s %s", l.Q(schema.RolePriority), test)
		part := fmt.Sprintf("SELECT t.%s FROM %s WHERE %s%s%s", strings.Join(at.order, ", t."), d.Walked(l), where, priority, order)
		parts = append(parts, d.First(part, limit))
	}
	return d.First(fmt.Sprintf("SELECT %s FROM (%s) AS t%s", id, unionOf(parts), order), limit), nil
}
