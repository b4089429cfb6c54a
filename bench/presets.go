package main

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file measures the set-up that the manual teaches: the presets, with a few workers.

const (
	presetWorkers = 8
	txWorkers     = 12
	stepWorkers   = 64
	stepsPerJob   = 5

	insertOrder = "INSERT INTO bench_orders (job) VALUES ($1)"
)

func jobsTable() sqlq.Table { return sqlq.Jobs("bench_jobs", "bench") }

func jobOptions(workers int) settle.Options { return settle.JobOptions(workers, "bench.dead") }

func presetParts() []part {
	pg := postgresDatabase
	r := rabbitServer{url: configuredRabbit.url, prefetch: defaultPrefetch}
	return []part{
		headlinePart(presetsSet, "postgres", pg.about, comparison{
			name: fmt.Sprintf("PostgreSQL, consume, %d workers", presetWorkers), messages: 3000, span: 2, base: "River",
			work: "River has its shortest `FetchCooldown`, 1 ms, and a `FetchPollInterval` of 20 ms.",
			contestants: []contestant{
				{name: "settle", prepare: pg.consume(jobsTable(), settleTable(jobOptions(presetWorkers), 0))},
				{name: "River", role: rolePeer, prepare: riverJobs(presetWorkers, 0)},
			},
		}),
		headlinePart(presetsSet, "postgres-tx", pg.about, comparison{
			name: fmt.Sprintf("PostgreSQL, one INSERT in the job's transaction, %d workers", txWorkers), messages: 2000, span: 2, base: "River",
			work: "settle uses `HandleTx`. River uses `JobCompleteTx`, with the same fetch settings.",
			contestants: []contestant{
				{name: "settle", prepare: withOrders(pg.consume(jobsTable(), settleTransactions))},
				{name: "River", role: rolePeer, prepare: withOrders(riverTransactions)},
			},
		}),
		headlinePart(presetsSet, "postgres-steps", pg.about, comparison{
			name: fmt.Sprintf("PostgreSQL, %d steps per job, %d workers", stepsPerJob, stepWorkers), messages: 1000, span: 2, base: "one UPDATE per step",
			work: "Rates are in jobs per second. Both sides claim and ack with settle. The handler calls `job.Step`, or sends an UPDATE of the job's row for each step.",
			contestants: []contestant{
				{name: "settle", prepare: pg.consume(jobsTable(), settleSteps)},
				{name: "one UPDATE per step", role: roleRaw, prepare: pg.consume(jobsTable(), stepsByHand)},
			},
		}),
		headlinePart(presetsSet, "postgres-enqueue", pg.about, comparison{
			name: "PostgreSQL, enqueue one per call, 1 goroutine, wrapped pool", messages: 300, span: 2, base: "INSERT",
			work: "settle uses `postgres.Wrap` on a pool with pgx's defaults.",
			contestants: []contestant{
				{name: "settle", prepare: enqueue(wrappedSink, 1, 1)},
				{name: "INSERT", role: roleRaw, prepare: enqueue(pg.insertSink(jobsTable()), 1, 1)},
				{name: "River", role: rolePeer, prepare: enqueue(riverSink, 1, 1)},
			},
		}),
		rabbitPresetPart(defaultPrefetch, 1,
			"settle uses `Broker.Jobs` and the app's defaults, so its prefetch starts at 8 and grows to 32. It sends about one ack per 8 messages. "+
				"The raw client runs with an ack for each message, and with one for every 8.",
			contestant{name: "grouped acks", role: roleRaw, prepare: consumeQuorum(r.raw(presetWorkers))}),
		rabbitPresetPart(rabbitPrefetch, 32, "settle also sets `Prefetch`. The raw client acks 32 messages at a time."),
	}
}

// rabbitPresetPart gives all contestants the same prefetch. Each ack of the raw client covers the given
// multiple of messages.
func rabbitPresetPart(prefetch, multiple int, work string, others ...contestant) part {
	s := rabbitServer{url: configuredRabbit.url, prefetch: prefetch}
	return headlinePart(presetsSet, fmt.Sprint("rabbit-", prefetch), aboutRabbit, comparison{
		name: fmt.Sprintf("RabbitMQ quorum queue, consume, %d workers, prefetch %d", presetWorkers, prefetch),
		work: work, messages: 6000, base: "amqp091-go",
		contestants: append([]contestant{
			{name: "settle", prepare: s.settleJobs},
			{name: "amqp091-go", role: roleRaw, prepare: consumeQuorum(s.raw(multiple))},
			{name: "Watermill", role: rolePeer, prepare: consumeQuorum(s.watermill)},
		}, others...),
	})
}

// withOrders recreates the table that handlers write to, and checks that a run adds a row per job.
func withOrders(prepare func(context.Context, int) (run, error)) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		pool, _, err := postgresPool(ctx, 1)
		if err != nil {
			return run{}, err
		}
		if _, err := pool.Exec(ctx, "DROP TABLE IF EXISTS bench_orders; CREATE TABLE bench_orders (id bigserial PRIMARY KEY, job text)"); err != nil {
			pool.Close()
			return run{}, err
		}
		inner, err := prepare(ctx, n)
		if err != nil {
			pool.Close()
			return run{}, err
		}
		r := inner
		r.check = func(ctx context.Context) error {
			if err := inner.check(ctx); err != nil {
				return err
			}
			return rowsOf(pool, "bench_orders").is(n)(ctx)
		}
		r.end = func() {
			inner.end()
			pool.Close()
		}
		return r, nil
	}
}

func settleTransactions(ctx context.Context, t *queueTable, n int) error {
	received := startClock(ctx)
	options := jobOptions(txWorkers)
	options.MaxCrashes = 3 // as in the app; only then are jobs claimed ahead
	return untilAcknowledged(n, func(rt *settle.Runtime) {
		postgres.HandleTx(rt, t.queue.(*postgres.Queue), func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			received()
			if _, err := tx.Exec(ctx, insertOrder, d.ID); err != nil {
				return settle.Retry(err)
			}
			return settle.Ack()
		}, options)
	}, nil).do(ctx)
}

func riverTransactions(ctx context.Context, n int) (run, error) {
	return riverRun(ctx, n, txWorkers, func(ctx context.Context, pool *pgxpool.Pool, j *river.Job[riverArgs]) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, insertOrder, strconv.FormatInt(j.ID, 10)); err != nil {
				return err
			}
			_, err := river.JobCompleteTx[*riverpgxv5.Driver](ctx, tx, j)
			return err
		})
	})
}

var stepsJob = job.Define[struct{}](messageType)

// runSteps consumes n jobs, each of which calls step stepsPerJob times.
func runSteps(ctx context.Context, t *queueTable, n int, step func(ctx context.Context, d *settle.Delivery, i int) error) error {
	received := startClock(ctx)
	var steps atomic.Int64
	router := job.NewRouter()
	stepsJob.Work(router, func(ctx context.Context, _ struct{}, d *settle.Delivery) error {
		received()
		for i := range stepsPerJob {
			if err := step(ctx, d, i); err != nil {
				return err
			}
			steps.Add(1)
		}
		return nil
	})
	err := untilAcknowledged(n, func(rt *settle.Runtime) { rt.Handle(t.queue, router.Handler(), jobOptions(stepWorkers)) }, nil).do(ctx)
	if got := steps.Load(); err == nil && got != int64(n*stepsPerJob) {
		return fmt.Errorf("%d steps ran for %d jobs", got, n)
	}
	return err
}

func settleSteps(ctx context.Context, t *queueTable, n int) error {
	return runSteps(ctx, t, n, func(ctx context.Context, _ *settle.Delivery, i int) error {
		_, err := job.Step(ctx, strconv.Itoa(i), func(context.Context) (int, error) { return i, nil })
		return err
	})
}

func stepsByHand(ctx context.Context, t *queueTable, n int) error {
	return runSteps(ctx, t, n, func(ctx context.Context, d *settle.Delivery, i int) error {
		id, err := strconv.ParseInt(d.ID, 10, 64)
		if err != nil {
			return err
		}
		_, err = t.pgx.Exec(ctx, "UPDATE bench_jobs SET steps = $1 WHERE id = $2", fmt.Sprintf(`{"done":%d}`, i), id)
		return err
	})
}

func wrappedSink(ctx context.Context) (sink, error) {
	dsn, err := postgresDSN()
	if err != nil {
		return sink{}, err
	}
	s, err := postgresDatabase.insertSink(jobsTable())(ctx)
	if err != nil {
		return sink{}, err
	}
	pool, err := pgxpool.New(ctx, dsn)
	if err != nil {
		s.end()
		return sink{}, err
	}
	s = s.replace(nil, pool.Close)
	db, err := postgres.Wrap(pool, postgres.Options{})
	if err != nil {
		s.end()
		return sink{}, err
	}
	return s.replace(sendTo(db.Queue(jobsTable())), func() { db.Close() }), nil
}

// settleJobs prepares a run with the source and the options that an app uses.
func (s rabbitServer) settleJobs(ctx context.Context, n int) (run, error) {
	q, err := s.jobQueue(ctx, s.appOptions, (*rabbit.Broker).Jobs)
	if err != nil {
		return run{}, err
	}
	if err := fill(ctx, q.publisher, n); err != nil {
		q.end()
		return run{}, err
	}
	return plainRun(n, q.source, q.options, q.end), nil
}

// appOptions returns the defaults of package app, with the server's prefetch.
func (s rabbitServer) appOptions(deadLetter string) settle.Options {
	options := settle.JobOptions(presetWorkers, deadLetter)
	options.MaxCrashes = 3
	options.Timeout = time.Minute
	if s.prefetch != defaultPrefetch { // unlike an explicit value, the default starts small and grows
		options.Prefetch = s.prefetch
	}
	return options
}
