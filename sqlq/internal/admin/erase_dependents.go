package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file deletes a job's descendants and signals in the transaction that deletes the job. Nothing would lead to
// them afterwards, so a job is kept while one of them is running.

var errDependentRuns = fmt.Errorf("%w: one of its child jobs is running", sqlq.ErrInFlight)

// dependent is a child or a signal. root is the selected job that it belongs to.
type dependent struct {
	id   any
	root *erasedRow
}

// mayHaveDependents reports whether the erasure's table can hold workflows.
func (e *erasure) mayHaveDependents() bool {
	return !e.dead && e.l.Has(schema.RoleSteps) && e.l.Has(schema.RoleGroup) && e.l.Has(schema.RoleKey)
}

// signalRows selects the table's signals s. The unfinished and the completed ones have separate indexes. The range lets
// an index find their queues under any collation.
func (e *erasure) signalRows() (unfinished, completed string) {
	l := e.l
	rows := fmt.Sprintf("%s AS s WHERE %s > 'settle' AND %[2]s < 'settlf' AND %[2]s LIKE '%s%%' AND s.%s IS ",
		l.Ref(), "s."+l.Q(schema.RoleGroup), workflow.SignalQueuePrefix, l.Q(schema.RoleProcessedAt))
	return rows + "NULL", rows + "NOT NULL"
}

// lockDependents locks the dependents of locked rows. It sets the dependents and the obstacle of each row.
func (e *erasure) lockDependents(ctx context.Context, tx driver.Execer, rows erasedRows) error {
	anyGroup := &erasure{bulkChange: e.bulkChange, home: e.home}
	var level []dependent // the jobs whose dependents are yet to be found
	parents := make(map[string]bool)
	for _, row := range rows {
		if (row.hasChildren || row.tableHasSignals) && e.spares(row) == nil {
			level = append(level, dependent{row.ID, row})
			parents[schema.IDText(row.ID)] = row.hasChildren
		}
	}
	for len(level) > 0 {
		jobs := level[:min(len(level), eraseStep)]
		level = level[len(jobs):]
		found, err := e.dependentsOf(ctx, tx, jobs, parents)
		if err != nil {
			return err
		}
		for part := range slices.Chunk(found, eraseStep) {
			ids := make([]any, len(part))
			for i, d := range part {
				ids[i] = d.id
			}
			locked, err := anyGroup.read(ctx, tx, ids, true)
			if err != nil {
				return err
			}
			for _, d := range part {
				switch row := locked.find(d.id); {
				case row == nil: // if it is gone instead, the next try succeeds
					d.root.obstacle = errLocked
				case sqlq.State(row.state) == sqlq.StateInFlight:
					d.root.obstacle = errDependentRuns
				default:
					d.root.dependents = append(d.root.dependents, d.id)
					d.root.hasUnfinishedDependent = d.root.hasUnfinishedDependent || sqlq.State(row.state) != sqlq.StateCompleted
					parents[schema.IDText(d.id)] = row.hasChildren
					level = append(level, d)
				}
			}
		}
	}
	return nil
}

// dependentsOf returns the signals of jobs, and the children of those that parents marks.
func (e *erasure) dependentsOf(ctx context.Context, tx driver.Execer, jobs []dependent, parents map[string]bool) (found []dependent, err error) {
	l := e.l
	roots := make(map[string]*erasedRow, len(jobs))
	args := schema.Args{}
	keys := make([]string, len(jobs))
	for i, job := range jobs {
		id := schema.IDText(job.id)
		roots[id] = job.root
		keys[i] = fmt.Sprint(":k", i)
		args[keys[i][1:]] = id
	}
	unfinished, completed := e.signalRows()
	signals := func(rows string) string {
		return fmt.Sprintf("SELECT %s, %s FROM %s AND s.%s IN (%s)", l.Out(schema.RoleID, "s"), l.Out(schema.RoleKey, "s"), rows, l.Q(schema.RoleKey), strings.Join(keys, ", "))
	}
	err = e.runOn(ctx, tx, driver.Step{Walk: true}, signals(unfinished)+" UNION ALL "+signals(completed), args, func(rows driver.Rows) error {
		var d dependent
		var key string
		err := rows.Scan(&d.id, &key)
		if d.root = roots[key]; d.root != nil {
			found = append(found, d)
		}
		return err
	})
	children := fmt.Sprintf("SELECT %s FROM %s AS c JOIN %s AS t ON %s = c.batch_id WHERE c.job_id = :id",
		l.Out(schema.RoleID, "t"), schema.QuotedName(e.q.db.Dialect, l.Place(), schema.ChildrenTable(l.Name)), l.Ref(), e.q.batchColumn(l))
	for _, job := range jobs {
		if err != nil || !parents[schema.IDText(job.id)] {
			continue
		}
		err = e.runOn(ctx, tx, driver.Step{Walk: true}, children, schema.Args{"id": job.id}, func(rows driver.Rows) error {
			found = append(found, dependent{root: job.root})
			return rows.Scan(&found[len(found)-1].id)
		})
	}
	return found, err
}

// withDependents returns the ids of rows that are about to be deleted, followed by those of their dependents.
func withDependents(rows erasedRows, doomed []any) []any {
	all := slices.Clone(doomed)
	seen := make(map[any]bool, len(doomed))
	for _, id := range doomed {
		seen[schema.MapKey(id)] = true
	}
	for _, id := range doomed {
		for _, dependent := range rows.find(id).dependents {
			if !seen[schema.MapKey(dependent)] {
				seen[schema.MapKey(dependent)] = true
				all = append(all, dependent)
			}
		}
	}
	return all
}
