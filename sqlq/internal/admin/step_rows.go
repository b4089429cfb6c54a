package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/steprows"
)

// This file reads the rows of long workflows for others than their workers, and deletes them with their jobs.

// StepRows implements workflow.StepRows for the table of Queue. It reads on Ex.
type StepRows struct {
	Queue *Queue
	Ex    driver.Execer
	// Sibling returns another queue of the table. Only a sender needs it.
	Sibling func(name string) *Queue
}

// Find implements workflow.StepRows.
func (r StepRows) Find(ctx context.Context, job, rowsID, name string) (entries []steplog.Entry, err error) {
	err = r.read(ctx, func(t *steprows.Table) (err error) {
		entries, err = t.Entries(ctx, r.Ex, steprows.Set{Job: job, ID: rowsID}, []string{steplog.KeyOf(name)})
		return err
	})
	return entries, err
}

// Latest implements workflow.StepRows.
func (r StepRows) Latest(ctx context.Context, job, rowsID string, limit int) (entries []steplog.Entry, omitted int, err error) {
	err = r.read(ctx, func(t *steprows.Table) (err error) {
		entries, omitted, err = t.Latest(ctx, r.Ex, steprows.Set{Job: job, ID: rowsID}, limit)
		return err
	})
	return entries, omitted, err
}

func (r StepRows) read(ctx context.Context, query func(*steprows.Table) error) error {
	m, err := r.Queue.messages(ctx, r.Ex, "")
	if err != nil {
		return err
	}
	return m.failed("reading the table of steps", query(m.stepRows()))
}

func (m *messages) stepRows() *steprows.Table { return steprows.Of(m.q.db, m.l.Place(), m.l.Name) }

// stepRowsToErase returns the table from which tx must delete the rows of some jobs that it is about to delete, or nil.
// An account that cannot use the table of steps can still delete jobs that have no rows.
func (j *jobs) stepRowsToErase(ctx context.Context, tx driver.Execer, ids []any) (*steprows.Table, error) {
	if j.dead || !j.l.Has(schema.RoleSteps) || len(ids) == 0 {
		return nil, nil
	}
	t := j.stepRows()
	unusable, err := t.Check(ctx, tx, steprows.Select, steprows.Delete)
	if unusable == nil {
		return t, err
	}
	fields := []string{j.l.Out(schema.RoleID, "t"), "CASE WHEN " + schema.HasStepRows("t."+j.l.Q(schema.RoleSteps)) + " THEN 1 ELSE 0 END"}
	for part := range slices.Chunk(ids, eraseStep) {
		err := j.readByID(ctx, tx, part, fields, noLock, func(rows driver.Rows) error {
			var id any
			var hasRows int
			if err := rows.Scan(&id, &hasRows); err != nil || hasRows == 0 {
				return err
			}
			return &settle.RefusedError{Reason: "the table of steps", Err: fmt.Errorf("the steps of job %s must be deleted with it, but %w", schema.IDText(id), unusable)}
		})
		if err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// eraseStepRows deletes the rows of locked jobs that are about to be deleted.
func (j *jobs) eraseStepRows(ctx context.Context, tx driver.Execer, ids []any) error {
	t, err := j.stepRowsToErase(ctx, tx, ids)
	if t == nil || err != nil {
		return err
	}
	return t.DeleteJobs(ctx, tx, ids)
}

// withStepRows calls change, which sets gone in the sets, and then deletes the rows of the dead letters
// that it has deleted.
func (at *deadStore) withStepRows(ctx context.Context, tx driver.Execer, sets [][]*deadRow, change func() error) error {
	deleted := func(onlyGone bool) (ids []any) {
		for _, b := range slices.Concat(sets...) {
			if b.action == deadletter.ActionDelete && (b.gone || !onlyGone) {
				ids = append(ids, b.id)
			}
		}
		return ids
	}
	j := &jobs{messages: &messages{q: at.q, l: at.l, dead: at.moves}, l: at.l}
	t, err := j.stepRowsToErase(ctx, tx, deleted(false))
	if err == nil {
		err = change()
	}
	if t == nil || err != nil {
		return err
	}
	return t.DeleteJobs(ctx, tx, deleted(true))
}
