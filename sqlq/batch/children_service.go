package batch

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file maintains the batches of child jobs. Any process finishes them and wakes their parents. Only a process
// that uses children cancels and purges them, so that other programs need no further table or privilege.

// Children is the part of a [Batches] that serves child jobs. It is meant for package app.
type Children struct{ bs *Batches }

// ChildrenOf returns the Children of bs.
func ChildrenOf(bs *Batches) Children { return Children{bs} }

// childState is the state of a Batches for child jobs.
type childState struct {
	used    atomic.Bool
	checked atomic.Bool  // the table of children was found
	hurried atomic.Int64 // the time of the last call of Hurry, in Unix nanoseconds
	rest    atomic.Int64 // the shortest pause after the last poll
	hurry   chan struct{}
}

// Use makes the service of the Batches cancel and purge the children of jobs that have ended.
func (c Children) Use() { c.bs.child.used.Store(true) }

// IsUsed reports whether Use was called.
func (c Children) IsUsed() bool { return c.bs.child.used.Load() }

// Migrations returns the step that creates the table of children.
func (c Children) Migrations() sqlq.Migrations {
	t := c.bs.childrenTable(c.bs.Table().Schema)
	all := t.Migrations(t.create)
	all[0].Version = childrenVersion
	return all
}

// Hurry makes the service check its batches soon, and then at growing intervals.
func (c Children) Hurry() {
	c.bs.child.hurried.Store(time.Now().UnixNano())
	select {
	case c.bs.child.hurry <- struct{}{}:
	default:
	}
}

// hurriedPause lets the settlement of a child commit before the poll that it has caused.
const hurriedPause = 5 * time.Millisecond

// awaitPoll is like ctxtime.Sleep, but ends earlier after a call of Hurry.
func (c *childState) awaitPoll(ctx context.Context, pause time.Duration) bool {
	rest := max(time.Duration(c.rest.Load()), hurriedPause)
	timer := time.NewTimer(min(pause, max(rest, time.Since(time.Unix(0, c.hurried.Load())))))
	defer timer.Stop()
	began := time.Now()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return ctx.Err() == nil
	case <-c.hurry:
		return ctxtime.Sleep(ctx, max(rest-time.Since(began), hurriedPause))
	}
}

// checkChildrenTable returns an error if the table of children is missing.
func (s *store) checkChildrenTable(ctx context.Context) error {
	if s.child.checked.Load() {
		return nil
	}
	t := s.childrenTable(s.layout.Place())
	found, err := s.db.Dialect.Found(ctx, s.db.DB, t.Schema, t.Name)
	if err != nil {
		return err
	}
	if len(found) == 0 {
		missing := s.reject("", fmt.Sprintf("child jobs need the table %q", t.Name),
			"call Router.Use before the app's Migrate, apply its ChildMigrations, or run settle migrate -tables children; then grant access to that table")
		missing.Err = ErrNoTable
		return missing
	}
	err = t.CheckColumns(found)
	s.child.checked.Store(err == nil)
	return err
}

// wakeParent makes the parent of a batch due, in the transaction that finishes the batch.
func (s *store) wakeParent(ctx context.Context, tx engine.Execer, batch string) error {
	job, err := s.parentJob(ctx, tx, batch)
	if err != nil {
		return err
	}
	return s.admin.WakeParent(ctx, tx, job, batch)
}

// parentOf selects the parent p of the batch whose link is c.
func (s *store) parentOf() string {
	return fmt.Sprintf("%s AS p WHERE p.%s = c.job_id", s.layout.Ref(), s.layout.Q(schema.RoleID))
}

// cancelOrphans begins to cancel the children of each job that has completed or is gone, which covers every way to
// cancel it. The children of a dead job continue, because it may be resumed.
func (s *store) cancelOrphans(ctx context.Context) error {
	if err := s.checkChildrenTable(ctx); err != nil {
		return err
	}
	unfinished := " AND p." + s.layout.Q(schema.RoleProcessedAt) + " IS NULL"
	poll, end := database.Admit(ctx, s.db, admission.Poll, s.Name(), callTimeout)
	ids, err := s.ids(poll, fmt.Sprintf("SELECT b.id FROM %s AS b WHERE b.state = '%s' AND %s", s.batches, Closed,
		exists(fmt.Sprintf("%s AS c WHERE c.batch_id = b.id AND NOT (%s)", s.children, exists(s.parentOf()+unfinished)))), schema.Args{})
	end()
	for i := 0; err == nil && i < len(ids); i++ {
		// The parent stays locked until the batch is cancelling. A resume therefore either prevents the cancellation, or
		// follows it and revives the children.
		err = database.CommitLimited(ctx, s.db, func(tx engine.Execer) error {
			job, err := s.parentJob(ctx, tx, ids[i])
			if err != nil {
				return err
			}
			if hasEnded, err := s.admin.LockIfEnded(ctx, tx, job); !hasEnded {
				return err
			}
			_, err = s.move(ctx, tx, ids[i], Cancelling, Closed)
			return err
		})
	}
	return err
}

// keptForParent returns the condition that the purge keeps the batch b because it holds children. That lasts as long
// as the parent's row, whose deletion must find them.
func (s *store) keptForParent() string {
	if !s.child.checked.Load() {
		return schema.HoldsChildren
	}
	return exists(fmt.Sprintf("%s AS c WHERE c.batch_id = b.id AND %s", s.children, exists(s.parentOf())))
}
