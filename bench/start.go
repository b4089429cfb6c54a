package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/figures"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file measures the first start of a process that has many queues in one table.

// The figures of a start.
const (
	figureSeconds    = "Seconds"
	figureStatements = "Statements"
	figureAllTrips   = "Round trips"
)

// afterStart is how long statements still count, so that they include the first claims and purges.
const afterStart = time.Second

var startHeader = []string{"Start", "Library", figureSeconds, figureStatements, figureAllTrips}

// startLoad is one variant of the start.
type startLoad struct {
	name, title string
	queues      int
	schedules   int           // of each queue; they run at start
	delay       time.Duration // of each direction
	migrate     bool          // settle calls Migrate on its current tables
}

func startParts() (all []part) {
	for _, l := range []startLoad{
		{name: "200", title: "200 queues", queues: 200, delay: networkDelay},
		{name: "migrate", title: "One queue and `Migrate`, 70 ms from the database", queues: 1, delay: 35 * time.Millisecond, migrate: true},
		{name: "distant", title: "20 queues, 70 ms from the database", queues: 20, delay: 35 * time.Millisecond},
		{name: "schedules", title: "300 queues with eight `RunOnStart` schedules each", queues: 300, schedules: 8, delay: networkDelay},
	} {
		all = append(all, part{name: startSet + "-" + l.name, set: startSet, about: postgresDatabase.about, extras: []extra{{l.title, l.measure}}})
	}
	return all
}

// startRows returns a table row for each library of one start.
func startRows(series []figures.Series) [][]string { return libraryRows(startHeader, series) }

func (l startLoad) measure(ctx context.Context, w *sheet, scale int) error {
	l.queues = max(l.queues/scale, 1)
	for _, library := range w.selected([]string{settleLibrary, riverLibrary}) {
		if err := l.run(ctx, w, library); err != nil {
			return fmt.Errorf("%s: %w", library, err)
		}
	}
	table(w, append([][]string{startHeader}, startRows(w.series)...))
	return nil
}

func (l startLoad) run(ctx context.Context, w *sheet, library string) (err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	db, err := postgresDatabase.open()
	if err != nil {
		return err
	}
	defer db.Close()
	empty := fleetLoad{ordinaryLoad: ordinaryLoad{database: postgresDatabase, queues: 1, service: true}}
	completed, err := empty.prepare(ctx, &queueTable{database: postgresDatabase, sql: db}, library, 1)
	if err != nil {
		return err
	}
	proxy, err := faults.ListenDatabase(os.Getenv(postgresDatabase.variable))
	if err != nil {
		return err
	}
	defer proxy.Close()
	proxy.Delay(l.delay)
	proxy.Slow(faults.Slowness{Delay: time.Nanosecond}) // only a slow server counts statements
	start := l.startSettle
	if isRiver(library) {
		start = l.startRiver
	}
	began := time.Now()
	stop, err := start(ctx, proxy.URL())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	for done := 0; done < l.queues*l.schedules; wait(ctx, 50*time.Millisecond) {
		if done, err = completed(ctx); err != nil {
			return err
		}
	}
	w.keep(library, figureSeconds, time.Since(began).Seconds())
	wait(ctx, afterStart)
	w.keep(library, figureStatements, float64(proxy.Load().Statements))
	w.keep(library, figureAllTrips, float64(proxy.RoundTrips()))
	return nil
}

// startSettle returns when the app is ready.
func (l startLoad) startSettle(ctx context.Context, dsn string) (stop func() error, _ error) {
	db, err := postgres.Open(dsn, postgres.Options{Notify: true})
	if err != nil {
		return nil, err
	}
	a := app.New(db, app.Config{TablePrefix: "bench_", KeepDead: 30 * 24 * time.Hour, Logger: errorLogger})
	timedJob.Work(a.Router, func(context.Context, timedArgs, *settle.Delivery) error { return nil })
	if l.migrate {
		if err := a.Migrate(ctx); err != nil {
			return nil, errors.Join(err, db.Close())
		}
	}
	for i := range l.queues {
		queue := a.Queue(queueName(i), presetWorkers)
		for n := range l.schedules {
			entry := schedule.Entry{Name: fmt.Sprint(queueName(i), "-", n), When: schedule.Every(24 * time.Hour), To: queue, Message: timedJob.Periodic(nil), RunOnStart: true}
			if err := a.Scheduler.Add(entry); err != nil {
				return nil, errors.Join(err, db.Close())
			}
		}
	}
	ended := make(chan error, 1)
	go func() { ended <- a.Run(ctx) }()
	for a.Runtime.Ready() != nil {
		select {
		case err := <-ended:
			return nil, errors.Join(errors.New("the app ended before it was ready"), err, db.Close())
		case <-time.After(10 * time.Millisecond):
		}
	}
	return func() error { return errors.Join(a.Runtime.Shutdown(ctx), <-ended, db.Close()) }, nil
}

// startRiver returns when the client has started.
func (l startLoad) startRiver(ctx context.Context, dsn string) (stop func() error, _ error) {
	config := &river.Config{Logger: errorLogger, Workers: river.NewWorkers(), Queues: make(map[string]river.QueueConfig)}
	river.AddWorker(config.Workers, river.WorkFunc(func(context.Context, *river.Job[timedArgs]) error { return nil }))
	for i := range l.queues {
		config.Queues[queueName(i)] = river.QueueConfig{MaxWorkers: presetWorkers}
		args := func() (river.JobArgs, *river.InsertOpts) { return timedArgs{}, &river.InsertOpts{Queue: queueName(i)} }
		for range l.schedules {
			config.PeriodicJobs = append(config.PeriodicJobs, river.NewPeriodicJob(river.PeriodicInterval(24*time.Hour), args, &river.PeriodicJobOpts{RunOnStart: true}))
		}
	}
	pool, err := pgxpool.New(ctx, dsn)
	if err != nil {
		return nil, err
	}
	client, err := river.NewClient(riverpgxv5.New(pool), config)
	if err == nil {
		err = client.Start(ctx)
	}
	if err != nil {
		pool.Close()
		return nil, err
	}
	return func() error {
		defer pool.Close()
		return client.Stop(ctx)
	}, nil
}
