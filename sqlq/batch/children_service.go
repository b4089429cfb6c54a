package batch

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/migrate"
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
	used         atomic.Bool
	checked      atomic.Bool  // the table of children was found
	releases     atomic.Bool  // it has [schema.ReleasedColumn]
	lackedColumn atomic.Int64 // when it last did not, in Unix nanoseconds; see [store.canRelease]
}

// Use makes the service of the Batches cancel and purge the children of jobs that have ended.
func (c Children) Use() { c.bs.child.used.Store(true) }

// IsUsed reports whether Use was called.
func (c Children) IsUsed() bool { return c.bs.child.used.Load() }

// Migrations returns the steps that create and extend the table of children.
func (c Children) Migrations() sqlq.Migrations {
	t := c.bs.childrenTable(c.bs.Table().Schema)
	target := &migrate.Target{
		Dialect: t.DB.Dialect.Name(), Table: schema.Table{Table: sqlq.Table{Schema: t.Schema, Name: t.Name}}, Beside: t.Beside,
		Columns: t.Columns, Create: t.create, Added: []migrate.AddedColumn{{Name: schema.ReleasedColumn, Definition: "smallint NOT NULL DEFAULT 0"}},
	}
	return target.ExtendedMigrations(t.DB.Dialect, childrenVersion, releasedVersion, "released")
}

// checkChildrenTable returns an error if the table of children is missing.
func (s *store) checkChildrenTable(ctx context.Context) error {
	if s.child.checked.Load() {
		return nil
	}
	return s.readChildrenTable(ctx)
}

// readChildrenTable is like checkChildrenTable, but always reads the catalog.
func (s *store) readChildrenTable(ctx context.Context) error {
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
	s.child.releases.Store(schema.HasReleasedColumn(found))
	s.child.checked.Store(err == nil)
	return err
}

// wakeParent makes the parent of a batch due, in the transaction that finishes the batch in a state. It returns
// sqlq.ErrInFlight if the batch must wait for its parent.
func (s *store) wakeParent(ctx context.Context, tx engine.Execer, job, batch string, state State) error {
	// A cancellation may reach a job after its children. The job must not see them fail meanwhile, and compensate.
	if state == Cancelled {
		if awaits, err := s.awaitsCancellation(ctx, tx, job); awaits || err != nil {
			return cmp.Or(err, sqlq.ErrInFlight)
		}
	}
	return s.admin.WakeParent(ctx, tx, job, batch)
}

// parentOf selects the parent p of the batch whose link is c.
func (s *store) parentOf() string {
	return fmt.Sprintf("%s AS p WHERE p.%s = c.job_id", s.layout.Ref(), s.layout.Q(schema.RoleID))
}

// keptForParent returns the condition that the purge keeps the batch b because it holds children. That lasts as long
// as the parent's row, whose deletion must find them, or until the children are released and gone.
func (s *store) keptForParent() string {
	if !s.child.checked.Load() {
		return schema.HoldsChildren
	}
	kept := exists(s.parentOf())
	if s.child.releases.Load() {
		kept += fmt.Sprintf(" AND (c.%s = 0 OR %s)", schema.ReleasedColumn, exists(s.members("", "b.id")))
	}
	return exists(fmt.Sprintf("%s AS c WHERE c.batch_id = b.id AND %s", s.children, kept))
}
