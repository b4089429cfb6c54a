package batch

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file describes child jobs to the command and the web UI.

// Count returns the present states of the members of batches, by batch. Unlike [Batch.Status], it follows a child that
// is redriven after its batch has finished. It omits deleted children, and leaves Total at 0.
func (c Children) Count(ctx context.Context, batches []string) (counts map[string]Counts, err error) {
	err = c.bs.runOnPool(ctx, "counting child jobs", func(ctx context.Context, s *store) error {
		counts = make(map[string]Counts)
		for page := range slices.Chunk(batches, cancelRows) {
			among, args := s.among("", page)
			text := fmt.Sprintf("SELECT %s, %s FROM %s", s.column(schema.RoleBatch), s.category(), s.membersWhere("", among))
			err := s.query(ctx, s.db.DB, text, args, func(rows driver.Rows) error {
				var id string
				var category int
				err := rows.Scan(&id, &category)
				t := tally{Counts: counts[id]}
				t.add(category, ofJobs, 1)
				counts[id] = t.Counts
				return err
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	return counts, err
}

// Revivals counts the children that run again if their parent is resumed now. batches are those of its calls that are
// not final. unsure counts further children, which run again unless their worker allows only one attempt.
func (c Children) Revivals(ctx context.Context, batches []string) (sure, unsure int, err error) {
	p := &parent{bs: c.bs, limitOf: func(string) (int, bool) { return 0, false }}
	var children []storedChild
	err = c.bs.runOnPool(ctx, "reading child jobs", func(ctx context.Context, s *store) (err error) {
		children, err = p.readChildren(ctx, s, s.db.DB, batches)
		return err
	})
	for _, child := range children {
		switch {
		case child.revival == nil:
		case child.revival.HasUsedAnAttempt:
			unsure++
		default:
			sure++
		}
	}
	return sure, unsure, err
}
