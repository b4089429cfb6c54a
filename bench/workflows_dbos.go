package main

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/dbos-inc/dbos-transact-golang/dbos"
)

const (
	dbosSchema = "bench_dbos"
	dbosTopic  = "signal"
	// dbosPoll replaces the default of a second, which would bound a limited queue and a parent's wait for its children.
	dbosPoll = 10 * time.Millisecond
)

// dbosFlows runs workflows on DBOS for Go.
type dbosFlows struct {
	queued bool

	finished func()
	// A workflow keeps its place in a queue while it waits, so those that wait use a queue without a limit.
	limited, unlimited []dbos.WorkflowOption
}

func (d dbosFlows) open(ctx context.Context, finished func()) (e flowEngine, err error) {
	d.finished = finished
	raw, err := openPostgres()
	if err != nil {
		return e, err
	}
	drop := func() error {
		_, err := raw.ExecContext(context.WithoutCancel(ctx), "DROP SCHEMA IF EXISTS "+dbosSchema+" CASCADE")
		return err
	}
	if err := drop(); err != nil {
		return e, errors.Join(err, raw.Close())
	}
	var level slog.LevelVar
	level.Set(slog.LevelWarn)
	root, err := dbos.NewContext(ctx, dbos.Config{
		AppName: "bench", ApplicationVersion: "1", DatabaseURL: os.Getenv("SETTLE_POSTGRES_DSN"), DatabaseSchema: dbosSchema, Logger: flowLogger(&level),
	})
	if err != nil {
		return e, errors.Join(err, raw.Close())
	}
	e = flowEngine{
		start: func(_ context.Context, f flow) (string, error) {
			options := d.limited
			if f.Awaits || f.Children > 0 {
				options = d.unlimited
			}
			handle, err := dbos.RunWorkflow(root, d.workflow, f, options...)
			if err != nil {
				return "", err
			}
			return handle.GetWorkflowID(), nil
		},
		signal:    func(_ context.Context, id string) error { return dbos.Send(root, id, true, dbosTopic) },
		waiting:   sqlCount(raw, dbosSchema+".operation_outputs"), // Recv stores its deadline
		succeeded: sqlCount(raw, dbosSchema+".workflow_status WHERE status = 'SUCCESS'"),
		end: func() {
			level.Set(slog.LevelError + 1) // DBOS logs the polls that its shutdown cancels
			if err := errors.Join(dbos.Shutdown(root, 10*time.Second), drop(), raw.Close()); err != nil {
				log.Printf("stopping DBOS: %v", err)
			}
		},
	}
	if err := d.launch(root); err != nil {
		e.end()
		return e, err
	}
	return e, nil
}

func (d *dbosFlows) launch(root dbos.Context) error {
	dbos.RegisterWorkflow(root, d.workflow)
	dbos.RegisterWorkflow(root, dbosChild)
	if d.queued {
		poll := dbos.WithQueueBasePollingInterval(dbosPoll)
		limited, err := dbos.RegisterQueue(root, "limited", poll, dbos.WithWorkerConcurrency(flowWorkers))
		if err != nil {
			return err
		}
		unlimited, err := dbos.RegisterQueue(root, "unlimited", poll)
		if err != nil {
			return err
		}
		d.limited = []dbos.WorkflowOption{dbos.WithQueue(limited)}
		d.unlimited = []dbos.WorkflowOption{dbos.WithQueue(unlimited)}
	}
	return dbos.Launch(root)
}

func (d *dbosFlows) workflow(ctx dbos.Context, f flow) (_ bool, err error) {
	for range f.Steps {
		if _, err := dbos.RunAsStep(ctx, flowStep); err != nil {
			return false, err
		}
	}
	children := make([]dbos.WorkflowHandle[string], f.Children)
	for i := range children {
		if children[i], err = dbos.RunWorkflow(ctx, dbosChild, i, d.limited...); err != nil {
			return false, err
		}
	}
	for _, child := range children {
		if _, err := child.GetResult(dbos.WithHandlePollingInterval(dbosPoll)); err != nil {
			return false, err
		}
	}
	if f.Awaits {
		if _, err := dbos.Recv[bool](ctx, dbosTopic, flowWait); err != nil {
			return false, err
		}
	}
	d.finished()
	return true, nil
}

func dbosChild(dbos.Context, int) (string, error) { return stepResult, nil }
