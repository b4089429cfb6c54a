package main

import (
	"context"
	"database/sql"
	"errors"
	"log"
	"log/slog"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// This file runs workflows on an app with its defaults.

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

// flowDatabase is a database on which settle runs workflows.
type flowDatabase struct {
	about    func(context.Context) (string, error)
	connect  func() (*flowApp, error)
	open     func() (*sql.DB, error) // a pool for hand-written SQL; nil if each app gets a new file
	logBytes string                  // a query for the size of the server's log so far, or empty
}

var (
	postgresFlows = postgresFlowsWith(postgres.Options{})
	mysqlFlows    = flowDatabase{about: configuredMySQL.about, open: configuredMySQL.open, connect: func() (*flowApp, error) {
		db, err := mysql.Open(os.Getenv(configuredMySQL.variable), mysql.Options{})
		if err != nil {
			return nil, err
		}
		return newFlowApp(db, db.Close), nil
	}}
	sqliteFlows = flowDatabase{about: aboutSQLite, connect: func() (*flowApp, error) {
		path, remove, err := file()
		if err != nil {
			return nil, err
		}
		db, err := sqlite.Open(path, sqlite.Options{})
		if err != nil {
			remove()
			return nil, err
		}
		return newFlowApp(db, func() error {
			defer remove()
			return db.Close()
		}), nil
	}}
)

func postgresFlowsWith(options postgres.Options) flowDatabase {
	return flowDatabase{
		about: aboutPostgres, open: openPostgres, logBytes: "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint",
		connect: func() (*flowApp, error) {
			db, err := postgres.Open(os.Getenv("SETTLE_POSTGRES_DSN"), options)
			if err != nil {
				return nil, err
			}
			return newFlowApp(db, db.Close), nil
		},
	}
}

// flowApp is an app on any database.
type flowApp struct {
	*app.Base
	queue   app.Queue
	migrate func(context.Context, ...sqlq.Migrations) error
	close   func() error
}

func newFlowApp[Q app.Queue](db app.DB[Q], closeDB func() error) *flowApp {
	a := app.New(db, app.Config{TablePrefix: flowPrefix, Logger: flowLogger(slog.LevelWarn)})
	a.Runtime.DrainTimeout = runLimit // avoids a warning about the timeout of flowJob
	return &flowApp{Base: a.Base, queue: a.Queue(flowQueue, flowWorkers), migrate: a.Migrate, close: closeDB}
}

// settleFlows runs workflows on an app.
type settleFlows struct {
	database     flowDatabase
	finished     func() // optional; a workflow calls it just before it returns successfully
	childRuns    func() // optional
	childOptions []job.Option
	// By default, the tables are dropped before the start and after the end.
	reusesTables, leavesTables bool

	queue app.Queue
}

func (s *settleFlows) open(ctx context.Context) (e flowEngine, err error) {
	a, err := s.database.connect()
	if err != nil {
		return e, err
	}
	s.queue = a.queue
	a.Router.Use(flowChild, flowSignal, flowMailbox)
	flowJob.Work(a.Router, s.workflow)
	flowChild.Work(a.Router, s.child)
	if !s.reusesTables {
		err = s.drop(ctx)
	}
	if err == nil {
		err = a.migrate(ctx)
	}
	if err != nil {
		return e, errors.Join(err, a.close())
	}
	running, stop := context.WithCancel(ctx)
	stopped := make(chan error, 1)
	go func() {
		stopped <- a.Run(running)
		stop()
	}()
	e = flowEngine{start: s.start, signal: s.signal, send: s.send, end: sync.OnceFunc(func() {
		stop()
		err := errors.Join(<-stopped, a.close())
		if !s.leavesTables {
			err = errors.Join(err, s.drop(context.WithoutCancel(ctx)))
		}
		if err != nil {
			log.Printf("stopping settle: %v", err)
		}
	})}
	for a.Runtime.Ready() != nil {
		if wait(running, time.Millisecond); running.Err() != nil {
			e.end() // logs the error of Run
			return e, errors.New("the app did not start")
		}
	}
	return e, nil
}

func (s *settleFlows) drop(ctx context.Context) error {
	if s.database.open == nil {
		return nil
	}
	db, err := s.database.open()
	if err != nil {
		return err
	}
	tables := flowTable
	for _, name := range []string{"jobs_steps", "jobs_batches", "jobs_batch_parts", "jobs_children", "schedules", "settle_control"} {
		tables += ", " + flowPrefix + name
	}
	_, err = db.ExecContext(ctx, "DROP TABLE IF EXISTS "+tables)
	return errors.Join(err, db.Close())
}

func (s *settleFlows) start(ctx context.Context, f flow) (id string, succeeded func() error, err error) {
	id, err = flowJob.Enqueue(ctx, s.queue, f)
	return id, func() error {
		_, err := flowJob.Wait(ctx, s.queue, id)
		return err
	}, err
}

func (s *settleFlows) signal(ctx context.Context, id string, round int) error {
	return flowSignal.For(strconv.Itoa(round)).Send(ctx, s.queue, id, true)
}

func (s *settleFlows) send(ctx context.Context, id string, message int) error {
	return flowMailbox.Send(ctx, s.queue, id, message)
}

func (s *settleFlows) workflow(ctx context.Context, f flow, _ *settle.Delivery) (bool, error) {
	for i := range f.Steps {
		if _, err := job.Step(ctx, "step-"+strconv.Itoa(i), f.step); err != nil {
			return false, err
		}
	}
	for i := range f.Calls {
		if _, err := flowChild.Call(ctx, "call-"+strconv.Itoa(i), i, s.childOptions...); err != nil {
			return false, err
		}
	}
	if f.Children > 0 {
		if _, err := flowChild.Map(ctx, "children", make([]int, f.Children), s.childOptions...); err != nil {
			return false, err
		}
	}
	for round := range f.Signals {
		if _, _, err := flowSignal.For(strconv.Itoa(round)).Await(ctx, flowWait); err != nil {
			return false, err
		}
		f.received(round)
	}
	for want := range f.Messages {
		got, _, err := flowMailbox.Receive(ctx, "message-"+strconv.Itoa(want), flowWait)
		if err == nil {
			err = settle.Permanent(checkMessage(got, want))
		}
		if err != nil {
			return false, err
		}
	}
	if s.finished != nil {
		s.finished()
	}
	return true, nil
}

func (s *settleFlows) child(context.Context, int, *settle.Delivery) (string, error) {
	if s.childRuns != nil {
		s.childRuns()
	}
	return flowResult(childBytes), nil
}
