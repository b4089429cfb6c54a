package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file measures a store with many schedules: while it is idle, under a steady rate, and when all are due.

const (
	storedSet       = "stored-schedules"
	storedCount     = 100_000
	storedFew       = 10
	storedIdleReads = 200
	storedActive    = 1000 // schedules that run about every 10 s
	storedSteady    = 10 * time.Second
	storedCall      = 1000 // jobs per call of EnqueueMany
	storedProbeGap  = 20 * time.Millisecond
	storedTable     = "bench_schedules"
	dropStored      = "DROP TABLE IF EXISTS " + storedTable
)

var (
	storedJob = job.Define[string]("report")
	leapDays  = schedule.Cron("0 7 29 2 *", "Europe/Berlin")
)

func storedParts() (all []part) {
	for _, d := range []database{postgresDatabase, mysqlDatabase, mariadbDatabase, sqliteDatabase} {
		all = append(all, part{name: storedSet + "-" + d.name, set: storedSet, about: d.about, extras: []extra{
			{"one process", d.withStore((*storedBench).measureLoad)},
			{"spread", d.withStore((*storedBench).measureSpread)},
			{"sync", d.withStore((*storedBench).measureSync)},
		}})
	}
	return all
}

// storedBench is a store whose target counts its jobs.
type storedBench struct {
	*queueTable
	store  *schedule.Store
	target *countingQueue
}

// countingQueue closes done when left jobs have been published in transactions.
type countingQueue struct {
	*engine.Queue
	left atomic.Int64
	done chan struct{}
}

func (q *countingQueue) PublishIn(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error {
	err := q.Queue.PublishIn(ctx, tx, msgs...)
	if err == nil && q.left.Add(-int64(len(msgs))) == 0 {
		close(q.done)
	}
	return err
}

// withStore returns a measurement that runs on a new store.
func (d database) withStore(measure func(*storedBench, context.Context, *sheet, int) error) func(context.Context, *sheet, int) error {
	return func(ctx context.Context, w *sheet, scale int) (err error) {
		ctx, cancel := context.WithTimeout(ctx, runLimit)
		defer cancel()
		t, err := d.create(ctx, jobsTable(), 0)
		if err != nil {
			return err
		}
		defer t.end()
		db := t.queue.(schedule.DB)
		b := &storedBench{queueTable: t, target: &countingQueue{Queue: engine.NewQueue(db.Database(), jobsTable()), done: make(chan struct{})}}
		b.store = &schedule.Store{DB: db, To: b.target, Table: storedTable}
		defer func() { err = errors.Join(err, t.exec(context.WithoutCancel(ctx), dropStored)) }()
		if err := b.recreate(ctx); err != nil {
			return err
		}
		return measure(b, ctx, w, scale)
	}
}

// recreate replaces the store's table with an empty one.
func (b *storedBench) recreate(ctx context.Context) error {
	if err := b.exec(ctx, dropStored); err != nil {
		return err
	}
	return b.store.DB.Database().Migrate(logs.With(ctx, slog.New(slog.DiscardHandler)), b.store.Migrations())
}

func (b *storedBench) measureLoad(ctx context.Context, w *sheet, scale int) error {
	n := max(storedFew, storedCount/scale)
	few, many, err := b.idle(ctx, n)
	if err != nil {
		return err
	}
	late, err := b.steady(ctx, max(time.Second, storedSteady/time.Duration(scale)))
	if err != nil {
		return err
	}
	plain, err := b.besideProbes(ctx, n, func(*settle.Runtime) error { return b.enqueueMany(ctx, n) })
	if err != nil {
		return err
	}
	burst, err := b.burst(ctx, n)
	if err != nil {
		return err
	}

	fmt.Fprintf(w, "The store has %s schedules. An idle process sends one query a second. "+
		"Lateness is from the instant to the handler's start. "+
		"While jobs are enqueued, another queue of the table gets a job every %v.\n\n", thousands(float64(n)), storedProbeGap)
	rows := [][]string{{"figure", "value"}}
	add := func(figure, format string, value float64) {
		w.keep(b.title, figure, value)
		rows = append(rows, []string{figure, fmt.Sprintf(format, value)})
	}
	add("idle query with ten schedules, ms", "%.2f", 1000*few.Seconds())
	add("idle query with all schedules, ms", "%.2f", 1000*many.Seconds())
	add("p50 lateness at 100 runs/s, ms", "%.0f", percentileMillis(late, 50))
	add("p99 lateness at 100 runs/s, ms", "%.0f", percentileMillis(late, 99))
	add("`EnqueueMany`, jobs/s", "%.0f", plain.rate)
	add("all schedules due, jobs/s", "%.0f", burst.rate)
	add("ratio to `EnqueueMany`", "%.2f", burst.rate/plain.rate)
	add("p99 wait in the other queue during `EnqueueMany`, ms", "%.0f", percentileMillis(plain.waits, 99))
	add("p99 wait in the other queue while all are due, ms", "%.0f", percentileMillis(burst.waits, 99))
	table(w, rows)
	return nil
}

// idle fills the store with n schedules that are not due. It returns the time of an idle process's reads with the
// first few, and with all.
func (b *storedBench) idle(ctx context.Context, n int) (few, many time.Duration, err error) {
	for i := range storedFew {
		s := schedule.Stored{Name: fmt.Sprint("idle/", i), When: leapDays, Job: storedJob.Template(string(payload))}
		if err := b.store.Put(ctx, s); err != nil {
			return 0, 0, err
		}
	}
	if few, err = b.timeIdleReads(ctx); err != nil {
		return 0, 0, err
	}
	const copied = "times, zone, queue, missed, job_body, job_options, paused, next_instants, last_instant, run_requested, due_at, failures, last_error, failing"
	err = b.exec(ctx, fmt.Sprintf("INSERT INTO %s (schedule_name, %s) "+
		"WITH RECURSIVE d (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM d WHERE i < 999), e (i) AS (SELECT i FROM d WHERE i <= %d) "+
		"SELECT concat('idle/', e.i * 1000 + d.i), %[2]s FROM e CROSS JOIN d CROSS JOIN %[1]s "+
		"WHERE schedule_name = 'idle/0' AND e.i * 1000 + d.i BETWEEN %[4]d AND %[5]d", storedTable, copied, n/1000, storedFew, n-1))
	if err != nil {
		return 0, 0, err
	}
	many, err = b.timeIdleReads(ctx)
	return few, many, err
}

// timeIdleReads returns the median time of Overdue, which runs only the query of an idle process if nothing is late.
func (b *storedBench) timeIdleReads(ctx context.Context) (time.Duration, error) {
	times := make([]time.Duration, storedIdleReads)
	for i := range times {
		began := time.Now()
		if _, _, err := b.store.Overdue(ctx); err != nil {
			return 0, err
		}
		times[i] = time.Since(began)
	}
	return medianOf(times), nil
}

// steady adds schedules with about 100 runs a second, and returns the lateness of the runs within length.
func (b *storedBench) steady(ctx context.Context, length time.Duration) (late []time.Duration, err error) {
	err = b.store.DB.Database().Commit(ctx, func(tx engine.Execer) (err error) {
		for i := 0; i < storedActive && err == nil; i++ {
			every := schedule.Every(9500*time.Millisecond + time.Duration(i)*time.Millisecond) // so that the instants are spread
			err = b.store.In(tx).Put(ctx, schedule.Stored{Name: fmt.Sprint("active/", i), When: every, Job: storedJob.Template(string(payload))})
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	from := time.Now().Add(time.Second) // after the start
	var mu sync.Mutex                   // guards late
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Add(b.store)
	running, stop := context.WithCancel(ctx)
	defer stop()
	rt.Handle(b.queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		mu.Lock()
		defer mu.Unlock()
		switch _, at, _ := schedule.InstantOf(d); {
		case at.After(from.Add(length)):
			stop()
		case at.After(from):
			late = append(late, time.Since(at))
		}
		return settle.Ack()
	}, jobOptions(manyWorkers))
	if err := errors.Join(rt.Run(running), ctx.Err()); err != nil {
		return nil, err
	}
	return late, b.exec(ctx, "DELETE FROM "+storedTable+" WHERE schedule_name LIKE 'active/%'")
}

func (b *storedBench) enqueueMany(ctx context.Context, n int) error {
	for args := range slices.Chunk(slices.Repeat([]string{string(payload)}, n), storedCall) {
		if _, err := storedJob.EnqueueMany(ctx, b.queue, args); err != nil {
			return err
		}
	}
	return nil
}

// burst makes all schedules due, and times their enqueue.
func (b *storedBench) burst(ctx context.Context, n int) (storedLoad, error) {
	due := time.Now().Truncate(time.Minute).UTC()
	yearly := due.Format("4 15 2 1 *") // a worker would correct a time that is no instant
	err := b.exec(ctx, fmt.Sprintf("UPDATE %s SET times = '%s', zone = 'UTC', next_instants = '%s', due_at = %d",
		storedTable, yearly, due.Format(time.RFC3339), due.UnixMicro()))
	if err != nil {
		return storedLoad{}, err
	}
	b.target.left.Store(int64(n))
	return b.besideProbes(ctx, n, func(rt *settle.Runtime) error {
		rt.Add(b.store)
		select {
		case <-b.target.done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}

// storedLoad is the speed of an enqueue, and how long the jobs of another queue have waited meanwhile.
type storedLoad struct {
	rate  float64
	waits []time.Duration
}

// besideProbes empties the job table, and times a call that enqueues n jobs while another queue is in use.
func (b *storedBench) besideProbes(ctx context.Context, n int, enqueue func(*settle.Runtime) error) (load storedLoad, err error) {
	empty := "TRUNCATE TABLE bench_jobs"
	if b.name == "sqlite" {
		empty = "DELETE FROM bench_jobs"
	}
	if err := errors.Join(b.exec(ctx, empty), b.refresh(ctx, false)); err != nil {
		return load, err
	}
	table := jobsTable()
	table.GroupValue = "other"
	other := b.another(table)
	handled := make(chan struct{}, 1)
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	sub := rt.Handle(other, func(context.Context, *settle.Delivery) settle.Outcome {
		handled <- struct{}{}
		return settle.Ack()
	}, settle.Options{})
	running, stop := context.WithCancel(ctx)
	stopped := make(chan error, 1)
	go func() { stopped <- rt.Run(running) }()
	defer func() {
		stop()
		err = errors.Join(err, <-stopped)
	}()
	if err := sub.WaitOpen(ctx); err != nil {
		return load, err
	}

	ended := make(chan error, 1)
	var took time.Duration
	go func() {
		began := time.Now()
		err := enqueue(rt)
		took = time.Since(began)
		ended <- err
	}()
	for ; len(load.waits) == 0 || len(ended) == 0; wait(ctx, storedProbeGap) {
		began := time.Now()
		if err := other.Publish(ctx, settle.Message{}); err != nil {
			return load, err
		}
		select {
		case <-handled:
			load.waits = append(load.waits, time.Since(began))
		case <-ctx.Done():
			return load, ctx.Err()
		}
	}
	if err := <-ended; err != nil {
		return load, err
	}
	load.rate = float64(n) / took.Seconds()
	return load, sqlCount(b.sql, "bench_jobs WHERE queue = 'bench'").is(n)(ctx)
}
