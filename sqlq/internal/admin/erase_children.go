package admin

import (
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file makes a deletion of completed jobs keep the children of unfinished parents. A parent reads their results
// in each of its runs, and fails permanently without them. A deletion without that state is an erasure, and takes them.

// keepNeededChildren sets the obstacle of each row whose parent is waiting, running or dead.
func (e *erasure) keepNeededChildren(ctx context.Context, tx driver.Execer, rows erasedRows) error {
	var members []any
	for _, row := range rows {
		if row.inBatch {
			members = append(members, row.ID)
		}
	}
	if e.IfState != sqlq.JobCompleted || len(members) == 0 || !e.mayHaveDependents() {
		return nil
	}
	l, d := e.l, e.q.db.Dialect
	column := e.q.batchColumn(l)
	args := schema.Args{"among": d.List(members)}

	// The table of children exists only if the service has child jobs.
	hasChildren := false
	anyChild := fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s AND %s > 0", l.Ref(), l.Among("t"), newChildGuard(l, column).isChild)
	err := e.runOn(ctx, tx, driver.Step{ByID: true}, d.First(anyChild, 1), args, func(driver.Rows) error {
		hasChildren = true
		return nil
	})
	if err != nil || !hasChildren {
		return err
	}
	needed := fmt.Sprintf("SELECT %s, %s FROM %s AS t JOIN %s AS c ON c.batch_id = %s JOIN %[3]s AS p ON p.%[6]s = c.job_id WHERE %s AND p.%s IS NULL",
		l.Out(schema.RoleID, "t"), l.Out(schema.RoleID, "p"), l.Ref(), schema.QuotedName(d, l.Place(), schema.ChildrenTable(l.Name)), column,
		l.Q(schema.RoleID), l.Among("t"), l.Q(schema.RoleProcessedAt))
	return e.runOn(ctx, tx, driver.Step{ByID: true}, needed, args, func(found driver.Rows) error {
		var child, parent any
		if err := found.Scan(&child, &parent); err != nil {
			return err
		}
		rows.find(child).obstacle = settle.Permanent(fmt.Errorf("its parent, job %s, is unfinished and needs its result; "+
			"let the parent finish or delete it, or select the child without a state", schema.IDText(parent)))
		return nil
	})
}
