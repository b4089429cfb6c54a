package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file makes a deletion keep the children that their parents still need. Such a parent reads its children in a
// later run, and would fail permanently. Any other parent may hold a copy of their results, so the deletion names it.

// neededError is the id of the parent that keeps a child from being deleted.
type neededError string

func (e neededError) Error() string {
	return fmt.Sprintf("its parent, job %s, is unfinished and needs its result; let the parent continue, or cancel or delete it", string(e))
}

// findParents sets the parent of each row that is a child. It sets the obstacle too if that parent is waiting, running
// or dead, and has not released the child.
func (e *erasure) findParents(ctx context.Context, tx driver.Execer, rows erasedRows) error {
	var members []any
	for _, row := range rows {
		if row.inBatch {
			members = append(members, row.ID)
		}
	}
	if len(members) == 0 || !e.mayHaveDependents() {
		return nil
	}
	return e.readParents(ctx, tx, members, func(child, parent any, isNeeded bool) {
		row := rows.find(child)
		row.parentJob = parent
		if isNeeded && row.obstacle == nil {
			row.obstacle = settle.Permanent(neededError(schema.IDText(parent)))
		}
	})
}

// readParents calls visit for each member of a batch that is a child.
func (j *jobs) readParents(ctx context.Context, tx driver.Execer, members []any, visit func(child, parent any, isNeeded bool)) error {
	l, d := j.l, j.q.db.Dialect
	hasBatches, column, err := j.q.inUnfinishedBatch(ctx, tx, l, l)
	if hasBatches == "" {
		return err
	}
	args := schema.Args{"among": d.List(members)}

	// The table of children exists only if the service has child jobs.
	hasChildren := false
	anyChild := fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s AND %s > 0", l.Ref(), l.Among("t"), isChild(l, column))
	err = j.runOn(ctx, tx, driver.Step{ByID: true}, d.First(anyChild, 1), args, func(driver.Rows) error {
		hasChildren = true
		return nil
	})
	if err != nil || !hasChildren {
		return err
	}
	released, err := schema.IsReleased(ctx, tx, l)
	if err != nil {
		return err
	}
	parents := fmt.Sprintf("SELECT %s, %s, CASE WHEN p.%s IS NULL AND NOT %s THEN 1 ELSE 0 END FROM %s AS t JOIN %s AS c ON c.batch_id = %s JOIN %[5]s AS p ON p.%[8]s = c.job_id WHERE %s",
		l.Out(schema.RoleID, "t"), l.Out(schema.RoleID, "p"), l.Q(schema.RoleProcessedAt), released, l.Ref(),
		schema.QuotedName(d, l.Place(), schema.ChildrenTable(l.Name)), column, l.Q(schema.RoleID), l.Among("t"))
	return j.runOn(ctx, tx, driver.Step{ByID: true}, parents, args, func(found driver.Rows) error {
		var child, parent any
		var isNeeded int
		if err := found.Scan(&child, &parent, &isNeeded); err != nil {
			return err
		}
		visit(child, parent, isNeeded == 1)
		return nil
	})
}

// noteParentJob records the parent of a row that is being deleted, if it has one.
func (e *erasure) noteParentJob(row *erasedRow) {
	if row.parentJob == nil {
		return
	}
	if e.parentJobs == nil {
		e.parentJobs = make(map[string]any)
	}
	e.parentJobs[schema.IDText(row.parentJob)] = row.parentJob
}

// concludeChildren runs after all other rows of a deletion. It counts the children that their parents needed, which
// are gone if the deletion included those parents. It then adds the parents that remain to the result.
func (e *erasure) concludeChildren(ctx context.Context) error {
	if needed := e.needed; len(needed) > 0 {
		e.needed, e.isConcluding = nil, true
		err := e.eraseAll(ctx, needed)
		if e.isConcluding = false; err != nil {
			return err
		}
	}
	remaining := slices.Clone(e.result.Parents)
	for part := range slices.Chunk(slices.Collect(maps.Values(e.parentJobs)), eraseStep) {
		err := e.readByID(ctx, e.q.searcher(), part, []string{e.l.Out(schema.RoleID, "t")}, noLock, func(rows driver.Rows) error {
			var id any
			err := rows.Scan(&id)
			remaining = append(remaining, schema.IDText(id))
			return err
		})
		if err != nil {
			return e.failed("reading the parents of child jobs", err)
		}
	}
	slices.Sort(remaining)
	e.result.Parents = slices.Compact(remaining)
	return nil
}
