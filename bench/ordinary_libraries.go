package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file sets up the libraries for an ordinary load: settle as in docs/production.md, and River
// with its defaults.

// jobClient is a library that runs in a replica.
type jobClient struct {
	enqueue func(ctx context.Context, queue int, args timedArgs) error
	stop    func() error
	scrape  func(context.Context) error // optional: collects the metrics
}

const scheduleTable = "bench_schedules"

var (
	timedJob    = job.Define[timedArgs](timedArgs{}.Kind())
	errorLogger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
)

// logger discards the logs under a connection limit or slowness, which cause hundreds of expected errors.
func (r replica) logger() *slog.Logger {
	if r.connLimit > 0 || r.slow {
		return slog.New(slog.DiscardHandler)
	}
	return errorLogger
}

func queueName(i int) string { return fmt.Sprint("bench", i) }

// serviceTables are the tables of a service that uses settle.
type serviceTables struct {
	queues    []deployedQueue
	control   *control.Control
	scheduler *schedule.Scheduler
}

func (l ordinaryLoad) tables(db *deployment) (t serviceTables) {
	for i := range l.queues {
		t.queues = append(t.queues, db.queue(sqlq.Jobs("bench_jobs", queueName(i))))
	}
	t.control = control.New(db.DB, control.Options{Table: controlTable})
	t.scheduler = &schedule.Scheduler{DB: db.DB, Table: scheduleTable, Entries: []schedule.Entry{
		{Name: "yearly", When: schedule.Cron("0 0 1 1 *", "UTC"), To: t.queues[0], Message: timedJob.Periodic(nil)},
	}}
	return t
}

// prepareSettle recreates settle's side tables, and returns a counter of completed jobs.
func (l ordinaryLoad) prepareSettle(ctx context.Context, jobs *queueTable) (counter, error) {
	if _, err := jobs.sql.ExecContext(ctx, "DROP TABLE IF EXISTS "+controlTable+", "+scheduleTable); err != nil {
		return nil, err
	}
	db, err := jobs.deploy(os.Getenv(jobs.variable), false)
	if err != nil {
		return nil, err
	}
	defer db.close()
	t := l.tables(db)
	err = errors.Join(t.control.CreateTable(ctx), t.scheduler.CreateTable(ctx))
	if err == nil && l.limit > 0 {
		err = t.control.SetLimit(ctx, control.NameOf(t.queues[0]), control.Limit{Rate: l.limit})
	}
	return sqlCount(jobs.sql, "bench_jobs WHERE processed_at IS NOT NULL"), err
}

func (r replica) startSettle(ctx context.Context, dsn string) (*jobClient, error) {
	db, err := r.database.deploy(dsn, r.library != pollingLibrary)
	if err != nil {
		return nil, err
	}
	t := r.tables(db)
	enqueue := func(ctx context.Context, queue int, args timedArgs) error {
		if !r.inTx {
			_, err := timedJob.Enqueue(ctx, t.queues[queue], args)
			return err
		}
		return pgx.BeginFunc(ctx, db.pool, func(tx pgx.Tx) error {
			_, err := timedJob.Enqueue(ctx, t.queues[queue].(*postgres.Queue).In(tx), args)
			return err
		})
	}
	if !r.works {
		return &jobClient{enqueue: enqueue, stop: db.close}, nil
	}
	rt := t.runtime(r)
	ended := make(chan error, 1)
	go func() { ended <- rt.Run(ctx) }()
	for rt.Ready() != nil {
		select {
		case err := <-ended:
			return nil, errors.Join(errors.New("the runtime ended before it was ready"), err)
		case <-time.After(20 * time.Millisecond):
		}
	}
	stop := func() error {
		defer db.close()
		return errors.Join(rt.Shutdown(ctx), <-ended)
	}
	return &jobClient{enqueue: enqueue, stop: stop}, nil
}

func (t serviceTables) runtime(r replica) *settle.Runtime {
	const day = 24 * time.Hour
	router := job.NewRouter()
	timedJob.Work(router, func(ctx context.Context, args timedArgs, _ *settle.Delivery) error { return r.work(ctx, args) })
	rt := &settle.Runtime{Logger: errorLogger, Control: t.control}
	rt.Add(t.scheduler)
	for i, q := range t.queues {
		options := settle.JobOptions(presetWorkers, queueName(i)+".dead")
		options.Timeout = time.Minute
		options.MaxCrashes = 3
		rt.Handle(q, router.Handler(), options)
		rt.Add(q.Retention(sqlq.Retention{KeepProcessed: 7 * day, KeepDead: 30 * day, DeadLetter: options.DeadLetter}))
	}
	return rt
}

// prepareRiver empties River's table, and returns a counter of completed jobs.
func prepareRiver(ctx context.Context, t *queueTable) (counter, error) {
	pool, _, _, err := riverTable(ctx)
	if err != nil {
		return nil, err
	}
	pool.Close()
	return sqlCount(t.sql, "river_job WHERE state = 'completed'"), nil
}

func (r replica) startRiver(ctx context.Context, dsn string) (*jobClient, error) {
	poolConfig, err := pgxpool.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	config := &river.Config{Logger: r.logger()}
	if r.works {
		config.Workers = river.NewWorkers()
		river.AddWorker(config.Workers, river.WorkFunc(func(ctx context.Context, j *river.Job[timedArgs]) error { return r.work(ctx, j.Args) }))
		config.Queues = make(map[string]river.QueueConfig)
		for i := range r.queues {
			config.Queues[queueName(i)] = river.QueueConfig{MaxWorkers: presetWorkers}
		}
	}
	if !r.works {
		poolConfig.MaxConns = postgresConns // pgx's default of 4 cannot enqueue the highest rate
	}
	pool, err := pgxpool.NewWithConfig(ctx, poolConfig)
	if err != nil {
		return nil, err
	}
	client, err := river.NewClient(riverpgxv5.New(pool), config)
	if err == nil && r.works {
		err = client.Start(ctx)
	}
	if err != nil {
		pool.Close()
		return nil, err
	}
	enqueue := func(ctx context.Context, queue int, args timedArgs) error {
		options := &river.InsertOpts{Queue: queueName(queue)}
		if !r.inTx {
			_, err := client.Insert(ctx, args, options)
			return err
		}
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			if r.service {
				if _, err := tx.Exec(ctx, insertUser); err != nil {
					return err
				}
			}
			_, err := client.InsertTx(ctx, tx, args, options)
			return err
		})
	}
	stop := func() error {
		defer pool.Close()
		return client.Stop(ctx)
	}
	return &jobClient{enqueue: enqueue, stop: stop}, nil
}
