package simulation

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/postgres"
)

// plannedJob is the only job type. Its argument is an index of scenario.jobs.
var plannedJob = job.Define[int]("planned")

var errPlanned = errors.New("planned failure")

// The names of the rows that a job writes to the table effects.
const (
	handlerEffect = "HandleTx"
	stepEffect    = "StepTx"
)

// A handler runs the jobs of one process as the scenario plans them.
type handler struct {
	*world
	process int
	db      *postgres.DB
}

func (h handler) work(ctx context.Context, n int, d *settle.Delivery) error {
	return h.workTx(ctx, nil, n, d)
}

// workTx runs job n and records the run. tx is nil for a plain handler.
func (h handler) workTx(ctx context.Context, tx pgx.Tx, n int, d *settle.Delivery) error {
	r := run{job: n, process: h.process, attempt: d.Attempt, began: h.clock.Now()}
	r.err = h.perform(ctx, tx, &r)
	r.ended = h.clock.Now()
	h.history.add(r)
	return r.err
}

func (h handler) perform(ctx context.Context, tx pgx.Tx, r *run) error {
	plan := h.jobs[r.job]
	if tx != nil {
		if err := writeEffect(ctx, tx, r.job, handlerEffect); err != nil {
			return err
		}
	}
	remaining := plan.length
	if h.steps {
		if err := h.performSteps(ctx, r); err != nil {
			return err
		}
		remaining /= 2
	}
	if err := sleep(ctx, remaining); err != nil {
		return err
	}
	if r.attempt <= plan.failures {
		return errPlanned
	}
	return nil
}

// performSteps spends the first half of a job in a Step, and then runs a StepTx.
func (h handler) performSteps(ctx context.Context, r *run) error {
	_, err := job.Step(ctx, "wait", func(ctx context.Context) (bool, error) {
		err := sleep(ctx, h.jobs[r.job].length/2)
		r.stepFinished = err == nil
		return true, err
	})
	if err != nil {
		return err
	}
	_, err = job.StepTx(ctx, h.db, "write", func(ctx context.Context, tx pgx.Tx) (bool, error) {
		return true, writeEffect(ctx, tx, r.job, stepEffect)
	})
	return err
}

func writeEffect(ctx context.Context, tx pgx.Tx, n int, name string) error {
	_, err := tx.Exec(ctx, "INSERT INTO effects VALUES ($1, $2)", n, name)
	return err
}

// sleep waits for d, or until ctx ends.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}
