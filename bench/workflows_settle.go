package main

import (
	"context"
	"database/sql"
	"errors"
	"log"
	"log/slog"
	"os"
	"strconv"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/postgres"
)

const (
	flowPrefix = "bench_flow_"
	flowTable  = flowPrefix + "jobs"
	flowQueue  = "flows"
)

var (
	flowJob    = job.Define[flow]("flow", job.Timeout(runLimit)).Returns[bool]()
	flowChild  = job.Define[int]("flow.child").Returns[string]()
	flowSignal = job.DefineSignal[bool]("flow.signal")
)

// settleFlows runs workflows on an app.
type settleFlows struct {
	notify       bool
	finished     func()
	childRuns    func() // optional
	childOptions []job.Option
	// By default, the tables are dropped before the start and after the end.
	reusesTables, leavesTables bool

	queue *postgres.Queue
	sql   *sql.DB
}

func openSettleFlows(ctx context.Context, finished func()) (flowEngine, error) {
	return (&settleFlows{finished: finished}).open(ctx)
}

func (s *settleFlows) connect() (*postgres.DB, *app.App[*postgres.Queue], error) {
	db, err := postgres.Open(os.Getenv("SETTLE_POSTGRES_DSN"), postgres.Options{MaxConns: flowConns, Notify: s.notify})
	if err != nil {
		return nil, nil, err
	}
	return db, app.New(db, app.Config{TablePrefix: flowPrefix, Logger: flowLogger(slog.LevelWarn)}), nil
}

func (s *settleFlows) open(ctx context.Context) (e flowEngine, err error) {
	if s.sql, err = openPostgres(); err != nil {
		return e, err
	}
	db, a, err := s.connect()
	if err != nil {
		return e, errors.Join(err, s.sql.Close())
	}
	a.Runtime.DrainTimeout = runLimit
	s.queue = a.Queue(flowQueue, flowWorkers)
	a.Router.Use(flowChild, flowSignal)
	flowJob.Work(a.Router, s.workflow)
	flowChild.Work(a.Router, s.child)
	if !s.reusesTables {
		err = s.drop(ctx)
	}
	if err == nil {
		err = a.Migrate(ctx)
	}
	if err != nil {
		return e, errors.Join(err, db.Close(), s.sql.Close())
	}
	running, stop := context.WithCancel(ctx)
	stopped := make(chan error, 1)
	go func() {
		stopped <- a.Run(running)
		stop()
	}()
	e = flowEngine{
		start:     func(ctx context.Context, f flow) (string, error) { return flowJob.Enqueue(ctx, s.queue, f) },
		signal:    func(ctx context.Context, id string) error { return flowSignal.Send(ctx, s.queue, id, true) },
		waiting:   sqlCount(s.sql, flowTable+" WHERE queue = '"+flowQueue+"' AND snoozes > 0 AND processed_at IS NULL"),
		succeeded: sqlCount(s.sql, flowTable+" WHERE queue = '"+flowQueue+"' AND final_state = 'succeeded'"),
		end: func() {
			stop()
			err := errors.Join(<-stopped, db.Close())
			if !s.leavesTables {
				err = errors.Join(err, s.drop(context.WithoutCancel(ctx)))
			}
			if err := errors.Join(err, s.sql.Close()); err != nil {
				log.Printf("stopping settle: %v", err)
			}
		},
	}
	for a.Runtime.Ready() != nil {
		if wait(running, time.Millisecond); running.Err() != nil {
			e.end() // logs the error of Run
			return e, errors.New("the app did not start")
		}
	}
	return e, nil
}

func (s *settleFlows) drop(ctx context.Context) error {
	tables := flowTable
	for _, name := range []string{"jobs_steps", "jobs_batches", "jobs_batch_parts", "jobs_children", "schedules", "settle_control"} {
		tables += ", " + flowPrefix + name
	}
	_, err := s.sql.ExecContext(ctx, "DROP TABLE IF EXISTS "+tables)
	return err
}

func (s *settleFlows) workflow(ctx context.Context, f flow, _ *settle.Delivery) (bool, error) {
	for i := range f.Steps {
		if _, err := job.Step(ctx, "step-"+strconv.Itoa(i), flowStep); err != nil {
			return false, err
		}
	}
	if f.Children > 0 {
		if _, err := flowChild.Map(ctx, "children", make([]int, f.Children), s.childOptions...); err != nil {
			return false, err
		}
	}
	if f.Awaits {
		if _, _, err := flowSignal.Await(ctx, flowWait); err != nil {
			return false, err
		}
	}
	s.finished()
	return true, nil
}

func (s *settleFlows) child(context.Context, int, *settle.Delivery) (string, error) {
	if s.childRuns != nil {
		s.childRuns()
	}
	return stepResult, nil
}
