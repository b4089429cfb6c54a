package batch

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the stalled batch that holds up a parent.

// stalledBelow returns the stall of a child or a later descendant as that of the batch id, or nil. It examines the
// children of at most maxStalls batches, the nearest first.
func (c *stallCheck) stalledBelow(ctx context.Context, id string) (*Stall, error) {
	text := fmt.Sprintf("SELECT b.id, %s FROM %s AS b WHERE b.parent_id = :id AND %s ORDER BY 2 DESC, b.created_at LIMIT %d",
		c.hasActiveChild(), c.batches, in("b.state", Open, Closed, Cancelling), maxStalls)
	parents := []string{id}
	for i := 0; i < min(len(parents), maxStalls); i++ {
		var hasChildren bool
		err := c.query(ctx, c.db.DB, text, schema.Args{"id": parents[i]}, func(rows driver.Rows) error {
			var child string
			var isParent bool
			err := rows.Scan(&child, &isParent)
			hasChildren = true
			if isParent {
				parents = append(parents, child)
			}
			return err
		})
		var stalls []Stall
		if err == nil && hasChildren {
			stalls, err = c.find(ctx, "b.parent_id", parents[i])
		}
		if len(stalls) > 0 {
			stall := stalls[0]
			stall.Text = fmt.Sprintf("The batch is held up by its child %s. %s", stall.ID, stall.Text)
			stall.Child = stall.ID
			stall.ID = id
			return &stall, err
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// hasActiveChild returns the condition that the batch b has an unfinished child.
func (s *store) hasActiveChild() string {
	return exists(s.batches + " AS c WHERE c.parent_id = b.id AND " + in("c.state", Open, Closed, Cancelling))
}
