package engine

import (
	"bytes"
	"context"

	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file lets concurrent calls of Publish and Enqueue share a commit.

// commitKey is what the calls of one shared commit have in common. Rows of different groups are
// kept apart, because MySQL can lock the index gap of one group.
type commitKey struct {
	group    string
	receipts bool
}

// sharedRows are the rows of one call in a shared commit.
type sharedRows struct{ rows []outgoing }

// insertShared inserts rows in a transaction that concurrent calls may share. It calls alone if
// the rows get a transaction of their own.
func (q *Queue) insertShared(ctx context.Context, in *inserts, rows []outgoing, alone func() error) error {
	size := 0
	for i := range rows {
		// An open transaction can hold a unique key or an id, and would delay the other callers.
		o := &rows[i]
		if !in.rules.Shares || o.Unique != nil || o.named || o.single || o.Group != rows[0].Group {
			return alone()
		}
		size += o.size()
	}
	var mine *sharedRows
	key := commitKey{rows[0].Group, rows[0].receipt != nil}
	shared, err := database.InsertSharedOn(ctx, q.inserting(ctx), q.poolFor(in, false), &in.commits, key, database.SharedInsert[*sharedRows]{
		Size: size, LockTimeout: in.rules.LockTimeout, Alone: alone,
		Steps: func(parts []*sharedRows) []Step { return in.sharedSteps(q.db.Durable, parts) },
		Join: func() *sharedRows {
			for i := range rows {
				if body, ok := rows[i].Payload.([]byte); ok && ctx.Done() != nil {
					rows[i].Payload = bytes.Clone(body)
				}
			}
			mine = &sharedRows{rows}
			return mine
		},
	})
	if shared {
		for i := range rows {
			rows[i].found = mine.rows[i].found
			rows[i].rowID = mine.rows[i].rowID
		}
	}
	return err
}

// sharedSteps returns the steps that insert the rows of several calls on ex. It copies the rows into
// one slice, in which each call then finds its results.
func (in *inserts) sharedSteps(ex Execer, parts []*sharedRows) []Step {
	n := 0
	for _, p := range parts {
		n += len(p.rows)
	}
	all := make([]outgoing, 0, n)
	for _, p := range parts {
		all = append(all, p.rows...)
		p.rows = all[len(all)-len(p.rows):]
	}
	steps, _, _ := in.insertions(ex, all)
	return steps
}
