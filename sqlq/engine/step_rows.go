package engine

import (
	"context"
	"time"

	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/steprows"
)

// This file declares what other packages need of the table that holds the steps of long workflows.

// StepRows returns a reader for the table of steps. It is meant for package job.
func (q *Queue) StepRows() workflow.StepRows { return q.stepRowsOn(q.db.DB) }

// StepRows is like [Queue.StepRows], but reads in the transaction. It is meant for package job.
func (p TxPublisher) StepRows() workflow.StepRows { return p.q.stepRowsOn(p.tx) }

func (q *Queue) stepRowsOn(ex Execer) workflow.StepRows {
	return admin.StepRows{Queue: q.admin, Ex: ex, Sibling: func(name string) *admin.Queue { return q.sibling(name).admin }}
}

// StepRowsMigrations returns the step that creates the table of steps for a job table. It is meant for package app,
// whose Migrations include it.
func StepRowsMigrations(jobs *Queue) sqlq.Migrations {
	return steprows.Of(jobs.db, jobs.table.Schema, jobs.table.Name).Migrations()
}

// SweepStepRows deletes the steps of the table's deleted jobs at an interval, until ctx ends. It is meant for
// package app.
func SweepStepRows(ctx context.Context, jobs *Queue, every time.Duration) {
	jobs.admin.SweepStepRows(ctx, every)
}
