package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file deletes a job's descendants and signals in the transaction that deletes the job. Nothing would lead to
// them afterwards, so a job is kept while one of its descendants is running.

var errDependentRuns = fmt.Errorf("%w: one of its child jobs is running", sqlq.ErrInFlight)

// dependent is a child or a signal. root is the selected job that it belongs to.
type dependent struct {
	id       any
	root     *erasedRow
	isSignal bool
}

// mayHaveDependents reports whether the erasure's table can hold workflows.
func (e *erasure) mayHaveDependents() bool {
	return !e.dead && e.l.Has(schema.RoleSteps) && e.l.Has(schema.RoleGroup) && e.l.Has(schema.RoleKey)
}

// signalRanges returns conditions that together select the signals s, and that the indexes of every job table serve.
// The unfinished and the completed rows have separate indexes. The range finds their queues under any collation.
func signalRanges(l *schema.Layout) []string {
	signals := fmt.Sprintf("s.%s > 'settle' AND s.%[1]s < 'settlf' AND %s AND s.%s IS ",
		l.Q(schema.RoleGroup), schema.IsSignal(l, "s"), l.Q(schema.RoleProcessedAt))
	return []string{signals + "NULL", signals + "NOT NULL"}
}

// anySignal returns the condition that the table has a signal.
func anySignal(l *schema.Layout) string {
	var found []string
	for _, signals := range signalRanges(l) {
		found = append(found, fmt.Sprintf("(SELECT 1 FROM %s AS s WHERE %s LIMIT 1) IS NOT NULL", l.Ref(), signals))
	}
	return strings.Join(found, " OR ")
}

// signalsOf returns a query for the id and the key of the signals with one of the keys. If the table has the index of
// signals, the query offers no other, because a planner with old statistics would prefer to read all signals.
func (e *erasure) signalsOf(ctx context.Context, tx driver.Execer, keys []string) (string, error) {
	l := e.l
	db := e.q.db
	_, isIndexed, err := db.Dialect.IndexState(database.StatementContext(ctx, db), tx, &l.Table, schema.SignalIndex(l))
	if err != nil {
		return "", fmt.Errorf("reading the table's indexes: %w", err)
	}
	parts := signalRanges(l)
	if isIndexed {
		parts = []string{schema.IsSignal(l, "s")}
	}
	for i, signals := range parts {
		parts[i] = fmt.Sprintf("SELECT %s, %s FROM %s AS s WHERE %s AND s.%s IN (%s)",
			l.Out(schema.RoleID, "s"), l.Out(schema.RoleKey, "s"), l.Ref(), signals, l.Q(schema.RoleKey), strings.Join(keys, ", "))
	}
	return strings.Join(parts, " UNION ALL "), nil
}

// lockDependents locks the dependents of locked rows. It sets the dependents and the obstacle of each row.
func (e *erasure) lockDependents(ctx context.Context, tx driver.Execer, rows erasedRows) error {
	anyGroup := &erasure{bulkChange: e.bulkChange, home: e.home}
	var level []dependent // the jobs whose dependents are yet to be found
	parents := make(map[string]bool)
	for _, row := range rows {
		if (row.hasChildren || row.tableHasSignals) && e.spares(row) == nil {
			level = append(level, dependent{id: row.ID, root: row})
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
				case d.isSignal && e.keepsSignals:
				case d.isSignal: // its delivery, which may be running, only checks on the locked job
					d.root.dependents = append(d.root.dependents, d.id)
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
	signals, err := e.signalsOf(ctx, tx, keys)
	if err != nil {
		return nil, err
	}
	err = e.runOn(ctx, tx, driver.Step{Walk: true}, signals, args, func(rows driver.Rows) error {
		d := dependent{isSignal: true}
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
