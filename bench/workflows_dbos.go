package main

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/dbos-inc/dbos-transact-golang/dbos"
)

// This file runs workflows on DBOS for Go, which has its defaults. A workflow runs in its caller's process without a
// queue, and returns its result through a channel. That is DBOS's fastest mode.

const (
	dbosLibrary = "DBOS"
	dbosSchema  = "bench_dbos"
	dbosMailbox = "mailbox" // a topic; each signal has its round as its topic
)

func openDBOS(ctx context.Context) (e flowEngine, err error) {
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
		start: func(ctx context.Context, f flow) (string, func() error, error) {
			handle, err := dbos.RunWorkflow(root, dbosWorkflow, f)
			if err != nil {
				return "", nil, err
			}
			return handle.GetWorkflowID(), func() error {
				deadline, _ := ctx.Deadline()
				_, err := handle.GetResult(dbos.WithHandleTimeout(max(time.Until(deadline), time.Millisecond)))
				return err
			}, nil
		},
		signal: func(_ context.Context, id string, round int) error {
			return dbos.Send(root, id, true, strconv.Itoa(round))
		},
		send: func(_ context.Context, id string, message int) error {
			return dbos.Send(root, id, message, dbosMailbox)
		},
		end: sync.OnceFunc(func() {
			level.Set(slog.LevelError + 1) // DBOS logs the polls that its shutdown cancels
			if err := errors.Join(dbos.Shutdown(root, 10*time.Second), drop(), raw.Close()); err != nil {
				log.Printf("stopping DBOS: %v", err)
			}
		}),
	}
	dbos.RegisterWorkflow(root, dbosWorkflow)
	dbos.RegisterWorkflow(root, dbosChild)
	if err := dbos.Launch(root); err != nil {
		e.end()
		return e, err
	}
	return e, nil
}

func dbosWorkflow(ctx dbos.Context, f flow) (bool, error) {
	for range f.Steps {
		if _, err := dbos.RunAsStep(ctx, f.step); err != nil {
			return false, err
		}
	}
	for range f.Calls {
		if err := dbosMap(ctx, 1); err != nil {
			return false, err
		}
	}
	if err := dbosMap(ctx, f.Children); err != nil {
		return false, err
	}
	for round := range f.Signals {
		if _, err := dbos.Recv[bool](ctx, strconv.Itoa(round), flowWait); err != nil {
			return false, err
		}
		f.received(round)
	}
	for want := range f.Messages {
		got, err := dbos.Recv[int](ctx, dbosMailbox, flowWait)
		if err == nil {
			err = checkMessage(got, want)
		}
		if err != nil {
			return false, err
		}
	}
	return true, nil
}

// dbosMap starts n children, and then reads their results.
func dbosMap(ctx dbos.Context, n int) (err error) {
	children := make([]dbos.WorkflowHandle[string], n)
	for i := range children {
		if children[i], err = dbos.RunWorkflow(ctx, dbosChild, i); err != nil {
			return err
		}
	}
	for _, child := range children {
		if _, err := child.GetResult(); err != nil {
			return err
		}
	}
	return nil
}

func dbosChild(dbos.Context, int) (string, error) { return flowResult(childBytes), nil }
