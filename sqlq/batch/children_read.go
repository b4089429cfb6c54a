package batch

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads child jobs, and decides which of them a resumed parent may run again.

// storedChild is the row of a child job.
type storedChild struct {
	workflow.Child
	batch   string
	revival *admin.Ended // nil if the child must not run again

	id                  any
	history             string    // empty if it has succeeded
	created, due, ended time.Time // ended is set only if it has completed
}

// readChildren returns the members of batches in any order.
func (p *parent) readChildren(ctx context.Context, s *store, ex driver.Execer, batches []string) (children []storedChild, err error) {
	l := s.layout
	history := fmt.Sprintf("CASE WHEN %s <> '%s' THEN %s END", s.column(schema.RoleFinalState), sqlq.FinalSucceeded, s.column(schema.RoleHistory))
	ended := s.db.Dialect.Out(schema.RoleRetryAfter, l.Column(schema.RoleProcessedAt), s.column(schema.RoleProcessedAt))
	for page := range slices.Chunk(batches, cancelRows) {
		among, args := s.among("", page)
		text := fmt.Sprintf("SELECT %s, %s, %s, %s, %s, %s, %s FROM %s", l.Fields("t"), s.category(), s.group(),
			s.column(schema.RoleResult), l.Out(schema.RoleCause, "t"), history, ended, s.membersWhere("", among))
		err := s.query(ctx, ex, text, args, func(rows driver.Rows) error {
			scan := schema.NewScanner(l)
			var category int
			var group string
			var result, cause, history sql.NullString
			var ended sql.NullInt64
			if err := rows.Scan(append(scan.Dest, &category, &group, &result, &cause, &history, &ended)...); err != nil {
				return err
			}
			child := storedChild{
				batch: scan.Batch.String, id: scan.ID, history: history.String, created: time.UnixMicro(scan.Created),
				due: schema.DueBeforeCompletion(time.UnixMicro(scan.Due)), ended: time.UnixMicro(ended.Int64),
			}
			child.Child = workflow.Child{
				ID: schema.IDText(scan.ID), Message: scan.Message(l), Pending: category == isPending, Final: finalStates[category],
				Cause: schema.Unmarked(cause.String), Result: []byte(result.String),
			}
			child.Queue = admin.HomeQueue(group, child.Final, scan.Headers)
			children = append(children, child)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	for i := range children {
		children[i].revival = p.revivalOf(&children[i])
	}
	return children, nil
}

// revivalOf returns how a child runs again, or nil if it must not.
func (p *parent) revivalOf(c *storedChild) *admin.Ended {
	if c.Final != sqlq.FinalDead && c.Final != sqlq.FinalCancelled {
		return nil
	}
	revival := &admin.Ended{ID: c.id, Queue: c.Queue}
	if c.Final == sqlq.FinalCancelled {
		if c.history == "" { // no worker has started it
			revival.KeepsDue = time.Now().Before(c.due) && !c.wasPostponed()
			return revival
		}
		revival.Interrupted = admin.Interrupted(c.history)
	}
	// A worker records its limit with each attempt that it settles. If the history has none, as after a
	// crash or a cancellation, the job's headers or this app may know the limit.
	limit := record.LastLimit(c.history)
	known := limit != 0
	if !known {
		if hook.HasOneAttempt(c.Message.Type, c.Message.Headers.Get) {
			return nil
		}
		limit, known = p.limitOf(c.Queue)
	}
	if limit == 1 {
		return nil
	}
	// If nobody knows, the child's worker decides. It does not start a second attempt if it allows only one.
	revival.HasUsedAnAttempt = !known
	return revival
}

// wasPostponed reports whether the due time of a cancelled child is the work of [store.postpone], which
// release 57e1acda calls for children too. That happens between the child's creation and its cancellation,
// shortly before the latter.
func (c *storedChild) wasPostponed() bool {
	at := c.due.Add(-postponeBy)
	return at.After(c.created.Add(100*time.Millisecond)) && !at.After(c.ended) && c.ended.Sub(at) < 10*time.Minute
}
