package engine

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
)

// This file is about row level security that is switched on while a session is open: from then on the database may hide rows from it, in silence. One that
// is hidden is not gone: its message was not cancelled, and is nobody else's. How it is when a session opens is told then.

// hides reports whether the database may hide rows of the table from us.
func (q *Queue) hides(ctx context.Context) (reason, fix string, err error) {
	ctx = q.db.bound(ctx)
	schema, err := q.db.SchemaOf(ctx, q.db.DB, q.table.Schema, q.table.Name)
	if err != nil {
		return "", "", err
	}
	return q.db.Dialect.Hides(ctx, q.db.DB, schema, q.table.Name)
}

// unseen returns an error if rows that are not found may be there, and the session began without that.
func (s *core) unseen(ctx context.Context) error {
	if s.filtered {
		return nil
	}
	reason, fix, err := s.queue.hides(ctx)
	if err != nil || reason == "" {
		return err
	}
	return &settle.RefusedError{Reason: "row level security", Err: fmt.Errorf("%w: %w", errSwallowed, refuse(s.source, "database", reason, fix))}
}

// endUnseen ends sessions that have nothing to do because they see no rows any more. Opening them again tells what to do.
func endUnseen(idle []*consumer) {
	ctx, cancel := context.WithTimeout(context.Background(), pingTimeout)
	defer cancel()
	var err error
	for _, c := range idle {
		if c.filtered || !c.work.empty() { // what is in work would be lost
			continue
		}
		if err == nil {
			if err = c.unseen(ctx); !settle.IsRefused(err) {
				return
			}
		}
		c.reg.Notify(settle.Notice{Kind: settle.NoticeLost, Err: err})
	}
}

// looksAgain reports whether a consumer that no round looks for is to call endUnseen now. One receiver at a time asks.
func (s *consumer) looksAgain() bool {
	if s.round != nil || time.Since(s.sawAt) < expireAfter*s.queue.db.Poll {
		return false
	}
	first := s.sawAt.IsZero()
	s.sawAt = time.Now()
	return !first
}
