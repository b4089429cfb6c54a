package control

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/database"
)

// Forget deletes what the table stores about a queue that was removed: its pauses, its limits and their
// defaults, its exemption, and the record that it was consumed. A later queue of that name starts like a
// new one. The queue's history and the reports of its workers expire by themselves.
//
// Stop the queue's consumers first, because they would run without the pause and the limits. Forget
// changes no message, and does nothing for an unknown name. After an error, call it again.
//
// If a plain name has a pause or limits that apply to no queue, Forget deletes only those.
func (c *Control) Forget(ctx context.Context, name string) error {
	r, err := c.resolve(ctx, name)
	if r.stray != "" {
		return c.forget(ctx, r.stray)
	}
	if err == nil {
		err = c.movePending(ctx, r)
	}
	if err != nil {
		return err
	}
	return c.forget(ctx, r.name)
}

func (c *Control) forget(ctx context.Context, queue string) error {
	if err := c.migrateBeforeChange(ctx, queue); err != nil {
		return err
	}
	id := digest(queue)
	for _, parent := range []string{sourcesParent, usesParent, declaredParent, exemptParent} {
		snap, err := c.store.readOn(ctx, database.Primary(c.store.DB), parent, id)
		if err != nil {
			return err
		}
		if row, exists := snap.rows[id]; exists {
			if err := c.store.swap(ctx, []*change{{parent: parent, id: id, from: row.revision}}); err != nil {
				return err
			}
		}
	}
	return c.update(ctx, queue, func(q *queueState) error {
		q.Known = false // an unknown queue without settings has no row
		return clearSettings(q)
	})
}

func clearSettings(q *queueState) error {
	q.Paused = false
	q.Until = 0
	q.KeyPauses = nil
	q.Limits = nil
	q.Defaults = nil
	return nil
}
