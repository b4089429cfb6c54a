package admin

import (
	"context"
	"slices"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// groupsPerProbe is how many groups one statement of WithCompleted asks about.
const groupsPerProbe = 200

// WithCompleted implements [action.CompletedFinder].
func (t TableJobs) WithCompleted(ctx context.Context, groups []string) (found []string, err error) {
	s, err := t.newSurvey(ctx, action.Filter{})
	if err != nil || !s.grouped.Has(schema.RoleProcessedAt) {
		return nil, err
	}
	for some := range slices.Chunk(groups, groupsPerProbe) {
		own := newTableSQL(s.grouped, action.Filter{})
		var queries []string
		for _, group := range some {
			// In ascending order, MariaDB may first read the index entries of all unfinished jobs, whose time is NULL.
			newest := own.completed(s.grouped.Out(schema.RoleGroup, "t")+" AS settle_group", group) + " ORDER BY " + own.column(schema.RoleProcessedAt) + " DESC"
			queries = append(queries, s.d.First(newest, 1))
		}
		err := s.query(ctx, unionOf(queries), own.args, func(rows driver.Rows) error {
			found = append(found, "")
			return rows.Scan(&found[len(found)-1])
		})
		if err != nil {
			return nil, s.failed("looking for completed jobs", err)
		}
	}
	return found, nil
}
