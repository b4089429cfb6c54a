package batch

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file makes calls final. Their handler has acted on the failure of some children, so those must never run again.
// They become dropped jobs, which no release redrives or resumes. Their errors and histories stay.

// Finish implements [workflow.Job].
func (p *parent) Finish(ctx context.Context, prepare workflow.PrepareFunc) error {
	ctx = p.Values.Replace(ctx)
	write, err := prepare("")
	if err != nil {
		return err
	}
	return p.bs.run(ctx, p.bs.db.DB, "finishing the calls of child jobs", func(s *store) error {
		parent, err := s.checkParent(ctx, p.ID)
		if err != nil {
			return err
		}
		releases, err := s.releases(ctx, write.Finals, parent)
		if err != nil {
			return err
		}
		return database.CommitLimited(ctx, s.db, func(tx engine.Execer) error {
			if err := s.dropFailed(ctx, tx, write.Finals); err != nil {
				return err
			}
			if err := s.send(ctx, tx, releases...); err != nil {
				return err
			}
			return write.Store(ctx, tx)
		})
	})
}

// lockedChild is a child that the transaction has locked.
type lockedChild struct {
	admin.Ended
	category int
}

// lockChildren returns the rows t that a locking query selects. from is the part after FROM.
func (s *store) lockChildren(ctx context.Context, tx engine.Execer, from string, args schema.Args) (all []lockedChild, err error) {
	l := s.layout
	text := fmt.Sprintf("SELECT %s, %s, %s, %s FROM %s", l.Out(schema.RoleID, "t"), s.category(), s.group(), l.Out(schema.RoleHeaders, "t"), from)
	err = s.query(ctx, tx, text, args, func(rows driver.Rows) error {
		var c lockedChild
		var group string
		var headers []byte
		err := rows.Scan(&c.ID, &c.category, &group, &headers)
		c.Queue = admin.HomeQueue(group, finalStates[c.category], headers)
		all = append(all, c)
		return err
	})
	return all, err
}

// dropFailed drops the failed children of calls, unless one of them is no longer as its parent has seen it.
func (s *store) dropFailed(ctx context.Context, tx engine.Execer, calls []workflow.Final) error {
	var failed []workflow.Child
	for _, call := range calls {
		failed = append(failed, call.Failed...)
	}
	from := fmt.Sprintf("%s WHERE %s", schema.TableByID(s.layout), s.layout.Among("t"))
	if !s.db.OneWriter {
		from += " FOR UPDATE"
	}
	for page := range slices.Chunk(failed, cancelRows) {
		seen := make(map[string]workflow.Child, len(page))
		var ids []string
		for _, child := range page {
			seen[child.ID] = child
			ids = append(ids, child.ID)
		}
		keys := s.layout.ParseIDs(ids)
		if len(keys) == 0 { // they were deleted
			continue
		}
		children, err := s.lockChildren(ctx, tx, from, schema.Args{"among": s.db.Dialect.List(keys)})
		if err != nil {
			return err
		}
		for _, c := range children {
			// An earlier call of Finish may have dropped the child.
			if id := schema.IDText(c.ID); c.category == isPending || c.category != isDropped && finalStates[c.category] != seen[id].Final {
				return settle.Permanent(fmt.Errorf("job %s: %w", id, workflow.ErrChildRevived))
			}
		}
		if err := s.dropTrees(ctx, tx, children); err != nil {
			return err
		}
	}
	return nil
}

// dropTrees drops those of the locked children that could run again, and then does the same for their
// children. It cancels the pending ones first. A descendant that another transaction has locked is left to
// the cancellation of its batch.
func (s *store) dropTrees(ctx context.Context, tx engine.Execer, children []lockedChild) error {
	for len(children) > 0 {
		var dead []admin.Ended
		var pending, cancelled, all []any
		for _, c := range children {
			switch c.category {
			case isDead:
				dead = append(dead, c.Ended)
			case isPending:
				pending = append(pending, c.ID)
			case isCancelled:
				cancelled = append(cancelled, c.ID)
			default:
				continue
			}
			all = append(all, c.ID)
		}
		if _, err := s.admin.CancelLocked(ctx, tx, pending); err != nil {
			return err
		}
		if err := s.admin.Drop(ctx, tx, dead, append(cancelled, pending...)); err != nil {
			return err
		}
		batches, err := s.admin.CancelCalls(ctx, tx, all)
		if err != nil {
			return err
		}
		children = nil
		for page := range slices.Chunk(batches, cancelRows) {
			among, args := s.among("", page)
			more, err := s.lockChildren(ctx, tx, s.unlocked(fmt.Sprintf("%s AND %s <> %d", s.membersWhere("", among), s.category(), isSucceeded)), args)
			if err != nil {
				return err
			}
			children = append(children, more...)
		}
	}
	return nil
}

// releases returns the statements that mark the links of calls as released, unless their batches are gone. They
// replace the rows, because the workers of parents have no UPDATE privilege on that table.
func (s *store) releases(ctx context.Context, calls []workflow.Final, parent int64) (all []statement, err error) {
	if len(calls) == 0 {
		return nil, nil
	}
	if can, err := s.canRelease(ctx); !can {
		return nil, err
	}
	remove := "DELETE FROM " + s.children + " WHERE batch_id = :id"
	insert := fmt.Sprintf("INSERT INTO %s (batch_id, job_id, %s) SELECT id, :job, 1 FROM %s WHERE id = :id", s.children, schema.ReleasedColumn, s.batches)
	for _, call := range calls {
		if call.Release {
			args := schema.Args{"id": call.Batch, "job": parent}
			all = append(all, statement{text: remove, args: args}, statement{text: insert, args: args})
		}
	}
	return all, nil
}

// releaseRecheck is how often a process looks for the column of released children while that is missing.
const releaseRecheck = time.Minute

// canRelease reports whether the table of children has that column. Without it, children are kept as long
// as their parent.
func (s *store) canRelease(ctx context.Context) (bool, error) {
	last := s.child.lackedColumn.Load()
	if s.child.releases.Load() || last != 0 && time.Since(time.Unix(0, last)) < releaseRecheck {
		return s.child.releases.Load(), nil
	}
	if err := s.readChildrenTable(ctx); err != nil || s.child.releases.Load() {
		return err == nil, err
	}
	if s.child.lackedColumn.Swap(time.Now().UnixNano()) == 0 {
		s.logger(ctx).Warn("child jobs are kept until their parent ends: a migration is missing", "table", schema.ChildrenTable(s.layout.Name),
			"hint", "call Migrate, or apply the app's ChildMigrations")
	}
	return false, nil
}
