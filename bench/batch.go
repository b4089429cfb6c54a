package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/postgres"
)

var batchPart = part{name: "job-batch", extras: []extra{{"one job batch against plain jobs", jobBatch}}}

const (
	batchJobs      = 100_000
	batchRounds    = 3
	batchProcesses = 4
	batchWorkers   = 64
	batchTables    = "bench_batched, bench_batched_batches, bench_batched_batch_parts"
)

var (
	batchTable  = sqlq.Jobs("bench_batched", "bench")
	batchMember = job.Define[int]("bench.member")
	batchDone   = job.Define[int]("bench.done")
)

// batchCrew consumes batchTable and finishes its batches. Plain jobs run on the same processes.
var batchCrew = crew{
	name: "settle with batches",
	work: func(ctx context.Context, dsn string, count *childCounts) (func() error, error) {
		db, err := postgres.Open(dsn, postgres.Options{MaxConns: processConns})
		if err != nil {
			return nil, err
		}
		rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		queue := db.Queue(batchTable)
		rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome {
			count.handle()
			return settle.Ack()
		}, settle.Options{Workers: batchWorkers})
		rt.Add(batch.New(queue, batch.Options{}))
		return func() error { return errors.Join(rt.Run(ctx), db.Close()) }, db.Pool().Ping(ctx)
	},
}

// batchRun is the result of one run.
type batchRun struct {
	enqueued, consumed float64 // jobs per second
	delay              float64 // from the last ack to the completion job, in milliseconds
}

func jobBatch(ctx context.Context, w *sheet, scale int) error {
	dsn := os.Getenv("SETTLE_POSTGRES_DSN")
	if dsn == "" {
		return noServiceError{"SETTLE_POSTGRES_DSN is not set"}
	}
	n := max(batchJobs/scale, 8*batchProcesses*batchWorkers) // so that every process gets jobs
	fmt.Fprintf(w, "%d processes with %d workers each consume %s jobs from a sqlq.Jobs table on PostgreSQL, and run the batch service. "+
		"The delay is the time from the last member's ack to the insert of the completion job, by the database's clock. Rounds: %d.\n\n",
		batchProcesses, batchWorkers, thousands(float64(n)), batchRounds)
	var runs [2][]batchRun // plain, batched
	for i := range 2 * batchRounds {
		kind := (i + i/2) % 2 // alternate which kind runs first
		r, err := runBatch(ctx, dsn, n, kind == 1)
		if err != nil {
			return err
		}
		runs[kind] = append(runs[kind], r)
	}
	rows := [][]string{{"jobs", "enqueued/s", "consumed/s", "ratio to plain", "finish delay, ms"}}
	plain := 0.0
	for kind, name := range []string{"plain", "one batch"} {
		consumed := each(runs[kind], func(r batchRun) float64 { return r.consumed })
		delay := ""
		w.keep(name, "jobs/s", consumed...)
		if kind == 0 {
			plain = median(consumed)
		} else {
			delays := each(runs[kind], func(r batchRun) float64 { return r.delay })
			w.keep(name, "finish delay, ms", delays...)
			delay = spreadText(delays, 0)
		}
		rows = append(rows, []string{
			name, spreadText(each(runs[kind], func(r batchRun) float64 { return r.enqueued }), 0), spreadText(consumed, 0), fmt.Sprintf("%.2f", median(consumed)/plain), delay,
		})
	}
	table(w, rows)
	return nil
}

func runBatch(ctx context.Context, dsn string, n int, batched bool) (r batchRun, err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	pool, err := pgxpool.New(ctx, dsn)
	if err != nil {
		return r, err
	}
	defer pool.Close()
	drop := func() error {
		_, err := pool.Exec(context.WithoutCancel(ctx), "DROP TABLE IF EXISTS "+batchTables)
		return err
	}
	if err := drop(); err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, drop()) }()
	if r.enqueued, err = fillBatch(ctx, pool, n, batched); err != nil {
		return r, err
	}
	children := make([]*child, batchProcesses)
	for i := range children {
		if children[i], err = batchCrew.start(ctx, dsn); err != nil {
			return r, err
		}
		defer func() {
			_, failed := children[i].finish()
			err = errors.Join(err, failed)
		}()
	}
	for _, one := range children {
		if err := one.hears("ready"); err != nil {
			return r, err
		}
	}
	var began time.Time
	err = pool.QueryRow(ctx, "SELECT clock_timestamp()").Scan(&began)
	for i := 0; i < len(children) && err == nil; i++ {
		_, err = io.WriteString(children[i].in, "go\n")
	}
	const first = "SELECT (SELECT 1 FROM bench_batched WHERE queue = $1 AND processed_at IS NULL ORDER BY priority DESC, retry_after, id LIMIT 1) IS NOT NULL"
	waiting := true
	done := !batched
	for err == nil && (waiting || !done) {
		wait(ctx, 200*time.Millisecond)
		if err = pool.QueryRow(ctx, first, "bench").Scan(&waiting); err == nil && !waiting && !done {
			err = pool.QueryRow(ctx, first, "done").Scan(&done)
		}
	}
	var last, finished time.Time
	if err == nil {
		err = pool.QueryRow(ctx, "SELECT max(processed_at), max(created_at) FROM bench_batched").Scan(&last, &finished)
	}
	r.consumed = float64(n) / last.Sub(began).Seconds()
	r.delay = finished.Sub(last).Seconds() * 1000
	return r, err
}

// fillBatch creates the tables and enqueues n jobs. It returns the jobs enqueued per second.
func fillBatch(ctx context.Context, pool *pgxpool.Pool, n int, batched bool) (float64, error) {
	db, err := postgres.Wrap(pool, postgres.Options{})
	if err != nil {
		return 0, err
	}
	defer db.Close()
	queue := db.Queue(batchTable)
	batches := batch.New(queue, batch.Options{})
	if err := errors.Join(queue.CreateTable(ctx), batches.CreateTable(ctx)); err != nil {
		return 0, err
	}
	var to settle.Publisher = queue
	var b *batch.Batch
	if batched {
		if b, err = batches.Create(ctx, batch.OnFinish(batchDone, 0, job.To("done"))); err != nil {
			return 0, err
		}
		to = b
	}
	began := time.Now()
	for left := n; left > 0 && err == nil; left -= 5000 {
		_, err = batchMember.EnqueueMany(ctx, to, make([]int, min(left, 5000)))
	}
	if err == nil && batched {
		err = b.Close(ctx)
	}
	return float64(n) / time.Since(began).Seconds(), err
}
