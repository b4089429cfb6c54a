package main

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file lists the features of a queue table's consumer. Each runs in an app.

const (
	setCompleted = "processed_at = {now}, final_state = 'succeeded'"
	completed    = "bench_jobs WHERE processed_at IS NOT NULL"
	anyTenant    = "CONCAT('tenant', (e.i * 1000 + d.i) % {tenants})"
)

var (
	ready        = fillJobs("", "")
	withTenants  = fillJobs("msg_key", anyTenant)
	allCompleted = hasRows(completed, 1)
	allOrdered   = hasRows("bench_orders", 1)
	completeAll  = workPlainly(setCompleted, nil)
	errFailed    = errors.New("the bank timed out")
)

var consumeFeatures = []feature{
	{name: "typed jobs", size: 200, setUp: ready, settle: work(nil), plain: completeAll, check: allCompleted},
	{name: "a priority for each job", size: 200, setUp: fillJobs("priority", "e.i * 1000 + d.i"), settle: work(nil), plain: completeAll, check: allCompleted},
	{name: "expired jobs", size: 200, setUp: fillJobs("expires_at", "{now}"), settle: expire, plain: completeAll, check: allCompleted},
	{name: "retries", size: 200, setUp: ready, settle: answer(settle.RetryAfter(time.Hour, errFailed)), plain: workPlainly("cause = 'failed', retry_after = {later}", nil)},
	{name: "snoozes", size: 200, setUp: ready, settle: answer(settle.Snooze(time.Hour)), plain: workPlainly("snoozes = 1, retry_after = {later}", nil)},
	{
		name: "dead-lettering", size: 200, setUp: ready, settle: answer(settle.DeadLetter(errFailed)),
		plain: workPlainly("cause = 'failed', queue = 'bench.dead'", nil), check: hasRows(deadJobs, 1),
	},
	{name: "one attempt", size: 200, setUp: ready, settle: work(nil, app.With(settle.Options{MaxAttempts: 1})), plain: completeAll, check: allCompleted},
	{name: "results and progress", size: 100, setUp: ready, settle: work(reportResult), plain: workPlainly(setCompleted+", result = '1', progress = '{}'", nil), check: allCompleted},
	{name: "successors", size: 100, setUp: ready, settle: work(enqueueSuccessor), plain: workPlainly(setCompleted, insertSuccessor), check: hasRows("bench_jobs", 2)},
	{name: "three steps per job", size: 50, setUp: ready, settle: work(steps(3)), plain: workPlainly(setCompleted, stepsPlainly(3)), check: allCompleted},
	{name: "steps of one job", size: 30, setUp: oneJob, settle: manySteps, plain: manyStepsPlainly},
	{name: "`Loop` of one job", size: 30, setUp: oneJob, settle: longLoop, plain: manyStepsPlainly},
	{name: "`StepTx`", size: 50, setUp: ready, settle: work(orderInStep), plain: workPlainly(setCompleted, orderPlainly("steps = '1'")), check: allOrdered},
	{name: "`Sleep`", size: 100, setUp: ready, settle: work(sleep), plain: workPlainly("steps = '1', retry_after = {later}", nil)},
	{name: "transactional handlers", size: 50, setUp: ready, settle: workInTx, plain: workPlainly("", orderPlainly(setCompleted)), check: allOrdered},
	{name: "batch handlers", size: 200, setUp: ready, settle: workInBatches, plain: completeAll, check: allCompleted},
	{name: "lanes by key", size: 200, setUp: withTenants, settle: work(nil, app.With(settle.Options{Lane: laneByKey})), plain: completeAll, check: allCompleted},
	{name: "a local rate and a breaker", size: 200, setUp: ready, settle: work(nil, app.With(guardedOptions)), plain: completeAll, check: allCompleted},
	{name: "FIFO, ten jobs per key", size: 100, setUp: inOrder(redefine(fifoTable), withTenants), settle: workOn(fifoTable), plain: completeAll, check: allCompleted},
	{name: "fairness, ten jobs per tenant", size: 100, setUp: withTenants, settle: work(nil, app.FairBy(control.ByKey)), plain: completeAll, check: allCompleted},
	{name: "a shared concurrency limit", size: 100, setUp: inOrder(ready, setLimit(control.Limit{Concurrency: 20})), settle: work(nil), plain: completeAll, check: allCompleted},
	{name: "a shared rate limit", size: 100, setUp: inOrder(ready, setLimit(control.Limit{Rate: 1e6})), settle: work(nil), plain: completeAll, check: allCompleted},
	{name: "a shared limit per tenant", size: 100, setUp: inOrder(withTenants, setLimit(control.Limit{By: control.ByKey, Concurrency: 8})), settle: work(nil), plain: completeAll, check: allCompleted},
	{name: "the row lock form", size: 100, setUp: ready, settle: workOn(lockedTable(sqlq.RowLock{})), plain: completeAll, check: allCompleted},
	{name: "the advisory lock form", size: 100, setUp: ready, settle: workOn(lockedTable(sqlq.AdvisoryLock{Key: "bench-{id}"})), plain: completeAll, check: allCompleted},
}

var guardedOptions = settle.Options{Rate: settle.Rate{PerSecond: 1e6}, Breaker: settle.Breaker{After: 10, Pause: time.Second}}

func laneByKey(d *settle.Delivery) string { return d.Key }

// expand replaces {now} and {later}, which is in an hour.
func (b *featureBench) expand(text string) string {
	return strings.NewReplacer("{now}", b.now, "{later}", b.after("3600")).Replace(text)
}

// fillJobs returns a set-up that inserts n jobs with further columns. In values, {tenants} is a tenth of n.
func fillJobs(columns, values string) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		columns, values := columns, strings.ReplaceAll(b.expand(values), "{tenants}", fmt.Sprint(1+n/10))
		if !strings.HasPrefix(columns, "queue") {
			columns, values = strings.TrimSuffix("queue, "+columns, ", "), strings.TrimSuffix("'bench', "+values, ", ")
		}
		if err := b.insert(ctx, n, columns, values); err != nil {
			return err
		}
		return b.refresh(ctx, true)
	}
}

func oneJob(ctx context.Context, b *featureBench, _ int) error { return enqueueMany()(ctx, b, 1) }

func setLimit(l control.Limit) task {
	return func(ctx context.Context, b *featureBench, _ int) error {
		return b.service.Control.SetLimit(ctx, tableQueue, l)
	}
}

var fifoTable = func() sqlq.Table {
	t := jobsTable()
	t.FIFO, t.Priority = true, ""
	return t
}()

func lockedTable(form sqlq.Form) sqlq.Table {
	t := keptTable()
	t.Form = form
	t.Priority = jobsTable().Priority // the claim index has it
	return t
}

// redefine returns a set-up that replaces bench_jobs.
func redefine(t sqlq.Table) task {
	return func(ctx context.Context, b *featureBench, _ int) error {
		*b.outdated = true
		return cmp.Or(b.exec(ctx, "DROP TABLE bench_jobs"), b.db.queue(t).CreateTable(ctx))
	}
}

// untilDone calls run with a context that ends after n calls of done, or the first with an error.
func untilDone(ctx context.Context, n int, run func(ctx context.Context, done func(error)) error) error {
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var count atomic.Int64
	err := run(running, func(err error) {
		if err != nil || count.Add(1) == int64(n) {
			stop(err)
		}
	})
	if got := count.Load(); err == nil && got < int64(n) {
		err = fmt.Errorf("%d of %d are done: %w", got, n, context.Cause(running))
	}
	return err
}

// handle runs the app until the handler, which register installs, has had n messages.
func (b *featureBench) handle(ctx context.Context, n int, register func(settle.Handler), handler settle.Handler) error {
	received := startClock(ctx)
	return untilDone(ctx, n, func(ctx context.Context, done func(error)) error {
		register(func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			received()
			defer done(nil)
			return handler(ctx, d)
		})
		return b.app.Run(ctx)
	})
}

// jobWork is the work of one job, with settle or without.
type jobWork func(ctx context.Context, b *featureBench, id string) error

// work returns a task that handles n typed jobs. each may be nil.
func work(each jobWork, options ...app.Option) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		received := startClock(ctx)
		return untilDone(ctx, n, func(ctx context.Context, done func(error)) error {
			b.service.Queue("bench", presetWorkers, options...)
			orderJob.Work(b.app.Router, func(ctx context.Context, _ order, d *settle.Delivery) (err error) {
				if received(); each != nil {
					err = each(ctx, b, d.ID)
				}
				if errors.As(err, new(*settle.SnoozeError)) {
					done(nil)
				} else {
					done(err)
				}
				return err
			})
			return b.app.Run(ctx)
		})
	}
}

func always(o settle.Outcome) settle.Handler {
	return func(context.Context, *settle.Delivery) settle.Outcome { return o }
}

// answer returns a task that gives n jobs the same outcome.
func answer(o settle.Outcome) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		return b.handle(ctx, n, func(h settle.Handler) { b.app.Consume(b.jobs, presetWorkers, h) }, always(o))
	}
}

// workOn returns a task that acks n messages of another kind of table.
func workOn(t sqlq.Table) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		return b.handle(ctx, n, func(h settle.Handler) { b.app.Runtime.Handle(b.db.queue(t), h, settle.Options{Workers: presetWorkers}) }, always(settle.Ack()))
	}
}

// runDuring calls run with a context that ends when work has returned.
func runDuring(ctx context.Context, run, work func(context.Context) error) error {
	return untilDone(ctx, 1, func(ctx context.Context, done func(error)) error {
		go func() { done(work(ctx)) }()
		return run(ctx)
	})
}

// awaitNone returns when a table has no row. from may end in a WHERE clause.
func (b *featureBench) awaitNone(ctx context.Context, from string) error {
	for ; ; wait(ctx, 5*time.Millisecond) {
		if n, _, err := b.readPlainly(ctx, "SELECT 1 FROM "+from+" LIMIT 1"); n == 0 || err != nil {
			return err
		}
	}
}

// expire includes the app's start, because no handler runs.
func expire(ctx context.Context, b *featureBench, _ int) error {
	b.service.Queue("bench", presetWorkers)
	orderJob.Work(b.app.Router, func(context.Context, order, *settle.Delivery) error { return errFailed })
	return runDuring(ctx, b.app.Run, func(ctx context.Context) error { return b.awaitNone(ctx, "bench_jobs WHERE processed_at IS NULL") })
}

// workPlainly returns a task in which each worker leases four jobs, calls each for them, and applies set to
// them in one statement. Either may be empty.
func workPlainly(set string, each jobWork) task {
	return func(ctx context.Context, b *featureBench, _ int) error {
		received := startClock(ctx)
		return loop(presetWorkers, func() (bool, error) {
			ids, err := b.leasePlainly(ctx, 4)
			if err != nil || len(ids) == 0 {
				return false, err
			}
			received()
			for i := 0; i < len(ids) && each != nil && err == nil; i++ {
				err = each(ctx, b, ids[i])
			}
			if err == nil && set != "" {
				err = b.exec(ctx, "UPDATE bench_jobs SET locked_until = NULL, "+b.expand(set)+" WHERE id IN ("+strings.Join(ids, ",")+")")
			}
			return true, err
		})
	}
}

func (b *featureBench) leasePlainly(ctx context.Context, limit int) (ids []string, err error) {
	order := "priority DESC, retry_after, id"
	if *b.outdated { // after redefine; a FIFO table has no priorities
		order = "retry_after, id"
	}
	due := b.expand(fmt.Sprintf("FROM bench_jobs WHERE queue = 'bench' AND processed_at IS NULL AND retry_after <= {now} AND locked_until IS NULL "+
		"ORDER BY %s LIMIT %d FOR UPDATE SKIP LOCKED", order, limit))
	lease := b.expand("UPDATE bench_jobs SET attempt = attempt + 1, locked_until = {later} WHERE id ")
	if b.name == postgresDatabase.name {
		return readIDs(b.sql.QueryContext(ctx, lease+"= ANY (ARRAY (SELECT id "+due+")) RETURNING id, headers, payload"))
	}
	err = b.inTx(ctx, func(tx *sql.Tx, _ engine.Execer) error {
		if ids, err = readIDs(tx.QueryContext(ctx, "SELECT id, headers, payload "+due)); len(ids) > 0 && err == nil {
			_, err = tx.ExecContext(ctx, lease+"IN ("+strings.Join(ids, ",")+")")
		}
		return err
	})
	return ids, err
}

// readIDs returns the first of three columns.
func readIDs(rows *sql.Rows, err error) (ids []string, _ error) {
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for err == nil && rows.Next() {
		ids = append(ids, "")
		err = rows.Scan(&ids[len(ids)-1], new(any), new(any))
	}
	return ids, cmp.Or(err, rows.Err())
}

func reportResult(ctx context.Context, _ *featureBench, _ string) error {
	return cmp.Or(job.SetProgress(ctx, 1, 2, "rendering"), job.SetResult(ctx, 1))
}

func enqueueSuccessor(ctx context.Context, b *featureBench, id string) error {
	_, err := orderJob.Enqueue(ctx, b.jobs, order{}, job.UniqueWhileWaiting(id), job.Delay(time.Hour))
	return err
}

func insertSuccessor(ctx context.Context, b *featureBench, id string) error {
	return b.exec(ctx, b.expand("INSERT INTO bench_jobs (queue, payload, unique_key, retry_after) VALUES ('bench', '{}', '"+id+"', {later})"))
}

func steps(n int) jobWork {
	return func(ctx context.Context, _ *featureBench, _ string) (err error) {
		for i := 0; i < n && err == nil; i++ {
			_, err = job.Step(ctx, fmt.Sprint("step ", i), func(context.Context) (int, error) { return i, nil })
		}
		return err
	}
}

func stepsPlainly(n int) jobWork {
	return func(ctx context.Context, b *featureBench, id string) (err error) {
		for i := 0; i < n && err == nil; i++ {
			err = b.exec(ctx, fmt.Sprintf("UPDATE bench_jobs SET steps = '%d' WHERE id = %s", i, id))
		}
		return err
	}
}

func manySteps(ctx context.Context, b *featureBench, n int) error { return work(steps(n))(ctx, b, 1) }

func manyStepsPlainly(ctx context.Context, b *featureBench, n int) error {
	return workPlainly(setCompleted, stepsPlainly(n))(ctx, b, 1)
}

func longLoop(ctx context.Context, b *featureBench, n int) error {
	return work(func(ctx context.Context, _ *featureBench, _ string) error {
		_, err := job.Loop(ctx, "import", 0, func(_ context.Context, i int) (int, bool, error) { return i + 1, i+1 < n, nil })
		return err
	})(ctx, b, 1)
}

func sleep(ctx context.Context, _ *featureBench, _ string) error {
	return job.Sleep(ctx, "cooling-off", time.Hour)
}

func addOrder(ctx context.Context, tx *sql.Tx, id string) error {
	_, err := tx.ExecContext(ctx, "INSERT INTO bench_orders (id) VALUES ('"+id+"')")
	return err
}

func orderInStep(ctx context.Context, b *featureBench, id string) error {
	_, err := job.StepTx(ctx, b.db, "book", func(ctx context.Context, tx *sql.Tx) (int, error) { return 1, addOrder(ctx, tx, id) })
	return err
}

// orderPlainly adds an order and changes its job in one transaction.
func orderPlainly(set string) jobWork {
	return func(ctx context.Context, b *featureBench, id string) error {
		return b.inTx(ctx, func(tx *sql.Tx, _ engine.Execer) error {
			_, err := tx.ExecContext(ctx, "UPDATE bench_jobs SET "+b.expand(set)+" WHERE id = "+id)
			return cmp.Or(err, addOrder(ctx, tx, id))
		})
	}
}

// handleOrders runs the app until the handler, which register installs, has added n orders.
func (b *featureBench) handleOrders(ctx context.Context, n int, register func(txHandler)) error {
	received := startClock(ctx)
	return untilDone(ctx, n, func(ctx context.Context, done func(error)) error {
		register(func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
			received()
			done(addOrder(ctx, tx, d.ID))
			return settle.Ack()
		})
		return b.app.Run(ctx)
	})
}

func workInTx(ctx context.Context, b *featureBench, n int) error {
	return b.handleOrders(ctx, n, func(h txHandler) { b.db.handleTx(b.app.Runtime, h, jobOptions(presetWorkers)) })
}

func workInBatches(ctx context.Context, b *featureBench, n int) error {
	return b.handleBatches(ctx, n, b.jobs, jobOptions(presetWorkers))
}

func (b *featureBench) handleBatches(ctx context.Context, n int, source settle.Source, o settle.Options) error {
	received := startClock(ctx)
	o.BatchSize, o.BatchWait = 20, time.Millisecond
	return untilDone(ctx, n, func(ctx context.Context, done func(error)) error {
		b.app.Runtime.HandleBatch(source, func(_ context.Context, batch []*settle.Delivery) []settle.Outcome {
			received()
			for range batch {
				done(nil)
			}
			return slices.Repeat([]settle.Outcome{settle.Ack()}, len(batch))
		}, o)
		return b.app.Run(ctx)
	})
}
