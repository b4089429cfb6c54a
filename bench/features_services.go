package main

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file lists the features that have their own tables: batches, the outbox, the inbox, schedules and
// the control table.

const (
	unsent        = "bench_outbox WHERE processed_at IS NULL"
	intoOutbox    = "INSERT INTO bench_outbox (name, payload, id)"
	intoInbox     = "INSERT INTO bench_inbox (consumer, id)"
	intoBatches   = "INSERT INTO bench_jobs_batches (id, name, state, created_at, dead_table, completions)"
	intoSchedules = "INSERT INTO bench_stored_schedules (schedule_name, times, zone, queue, job_body, job_options, next_instants, due_at, " +
		"missed, paused, last_instant, run_requested, failures, last_error, failing)"
	scheduleRow = "('report/%d', '0 7 * * mon', 'UTC', 'bench', '{}', '{}', '', 0, 0, 0, '', '', 0, '', 0)"
)

var serviceFeatures = []feature{
	{name: "filling a batch", size: 500, settle: fillOneBatch, plain: insertMany, check: hasRows("bench_jobs", 1)},
	{name: "a batch's `Status`", size: 1000, shares: "members", setUp: fillMembers, settle: batchStatus, plain: query("SELECT COUNT(*) FROM bench_jobs WHERE batch_id IS NOT NULL GROUP BY final_state")},
	{name: "cancelling a batch", size: 200, setUp: fillMembers, settle: cancelBatch, plain: statement("UPDATE bench_jobs SET " + setCancel), check: allCompleted},
	{name: "creating batches of one job", size: 20, settle: smallBatches, plain: concurrently(insertBatch), check: hasRows("bench_jobs_batches", 1)},
	{name: "finishing batches of one job", size: 20, setUp: inOrder(smallBatches, statement("UPDATE bench_jobs SET "+setCompleted)), settle: finishBatches, plain: finishPlainly},
	{name: "listing batches", size: 20, shares: "batches", setUp: smallBatches, settle: listBatches, plain: listBatchesPlainly},

	{name: "recording in an outbox, a transaction each", size: 100, setUp: useOutbox, settle: concurrently(recordOne), plain: concurrently(insertRecord)},
	{name: "recording in an outbox, one call", size: 500, setUp: useOutbox, settle: recordMany, plain: insertRows(intoOutbox, keyedRow)},
	{name: "the relay", size: 200, setUp: recordMany, settle: relay, plain: relayPlainly, check: hasRows(unsent, 0)},
	{name: "the relay, ten records per key", size: 200, setUp: recordKeyed, settle: relay, plain: relayPlainly, check: hasRows(unsent, 0)},
	{name: "the relay, with `OnMark`", size: 100, setUp: recordMany, settle: relayAndMark, plain: relayPlainly, check: hasRows(unsent, 0)},
	{
		name: "retention of an outbox", size: 500, setUp: inOrder(insertRows(intoOutbox, keyedRow), statement("UPDATE bench_outbox SET processed_at = '2020-01-01'")),
		settle: purgeOutbox, plain: statement("DELETE FROM bench_outbox WHERE processed_at < {now}"),
	},
	{name: "an inbox", size: 50, settle: consumeOnce, plain: concurrently(markPlainly), check: allOrdered},
	{
		name: "retention of an inbox", size: 500, setUp: insertRows("INSERT INTO bench_inbox (consumer, id, handled_at)", "('bench', '%d', '2020-01-01')"),
		settle: purgeInbox, plain: statement("DELETE FROM bench_inbox WHERE handled_at < {now}"),
	},

	{name: "schedules that run at the start", size: 20, settle: runSchedules, plain: concurrently(runSchedulePlainly), check: hasRows("bench_jobs", 1)},
	{name: "`Put` of stored schedules", size: 30, settle: concurrently(putSchedule), plain: concurrently(insertSchedule), check: hasRows("bench_stored_schedules", 1)},
	{name: "`Sync` of stored schedules", size: 200, settle: syncSchedules, plain: insertRows(intoSchedules, scheduleRow), check: hasRows("bench_stored_schedules", 1)},
	{name: "listing stored schedules", size: 200, shares: "stored", setUp: syncSchedules, settle: listSchedules, plain: pagesBy("schedule_name", "", "bench_stored_schedules WHERE 1 = 1")},
	{name: "pausing stored schedules", size: 30, setUp: syncSchedules, settle: concurrently(pauseSchedule), plain: concurrently(pauseSchedulePlainly)},

	{name: "pausing queues", size: 20, settle: concurrently(pauseQueue), plain: concurrently(insertSetting)},
	{name: "limits for single tenants", size: 20, settle: concurrently(limitTenant), plain: concurrently(insertSetting)},
}

func insertRows(head, row string) task {
	return func(ctx context.Context, b *featureBench, n int) error { return b.insertPlainly(ctx, n, head, row, "") }
}

// execInTx runs statements in one transaction.
func (b *featureBench) execInTx(ctx context.Context, statements ...string) error {
	return b.inTx(ctx, func(tx *sql.Tx, _ engine.Execer) (err error) {
		for i := 0; i < len(statements) && err == nil; i++ {
			_, err = tx.ExecContext(ctx, statements[i])
		}
		return err
	})
}

var insertOneJob = intoOrders + " VALUES " + orderRow("NULL")

func fillOneBatch(ctx context.Context, b *featureBench, n int) error {
	return b.inTx(ctx, func(_ *sql.Tx, tx engine.Execer) error {
		created, err := b.batches.CreateIn(ctx, tx, batch.OnFinish(orderJob, order{}))
		if err == nil {
			_, err = orderJob.EnqueueMany(ctx, created.In(tx), orders(n))
		}
		if err != nil {
			return err
		}
		return created.CloseIn(ctx, tx)
	})
}

var smallBatches = concurrently(func(ctx context.Context, b *featureBench, _ int) error { return fillOneBatch(ctx, b, 1) })

func insertBatch(ctx context.Context, b *featureBench, i int) error {
	return b.execInTx(ctx, fmt.Sprintf("%s VALUES ('%d', '', 'closed', 0, '', '')", intoBatches, i), insertOneJob)
}

func batchStatus(ctx context.Context, b *featureBench, n int) error {
	st, err := b.batch.Status(ctx)
	return counted(st.Total, n, err)
}

func cancelBatch(ctx context.Context, b *featureBench, _ int) error { return b.batch.Cancel(ctx) }

// serveUntilNone runs a service until a table has no row. from may end in a WHERE clause.
func (b *featureBench) serveUntilNone(ctx context.Context, s settle.Service, from string) error {
	rt := &settle.Runtime{Logger: errorLogger}
	rt.Add(s)
	return runDuring(ctx, rt.Run, func(ctx context.Context) error { return b.awaitNone(ctx, from) })
}

func finishBatches(ctx context.Context, b *featureBench, _ int) error {
	return b.serveUntilNone(ctx, b.batches, "bench_jobs_batches WHERE finished_at IS NULL")
}

// finishPlainly counts the members of all batches, marks the batches and enqueues their completion jobs.
var finishPlainly = inOrder(query(countMembers), statement("UPDATE bench_jobs_batches SET state = 'succeeded', finished_at = 1"), insertMany)

const countMembers = "SELECT batch_id, COUNT(*) FROM bench_jobs WHERE batch_id IS NOT NULL GROUP BY batch_id, final_state"

func listBatches(ctx context.Context, b *featureBench, n int) error {
	return allPages(n, func(after string) ([]batch.Status, string, error) {
		return b.batches.List(ctx, batch.Query{After: after, Limit: 100})
	})
}

var listBatchesPlainly = inOrder(pagesBy("id", "", "bench_jobs_batches WHERE 1 = 1"), query(countMembers))

func recordOne(ctx context.Context, b *featureBench, _ int) error { return recordMany(ctx, b, 1) }

func insertRecord(ctx context.Context, b *featureBench, i int) error {
	return b.execInTx(ctx, intoOutbox+" VALUES "+fmt.Sprintf(keyedRow, i))
}

func (b *featureBench) recordAll(ctx context.Context, n int, key func(int) string) error {
	msgs := typedMessages(n)
	for i := range msgs {
		msgs[i].To, msgs[i].Key = "bench", key(i)
	}
	return b.inTx(ctx, func(_ *sql.Tx, tx engine.Execer) error { return b.box.Record(ctx, tx, msgs...) })
}

func recordMany(ctx context.Context, b *featureBench, n int) error {
	return b.recordAll(ctx, n, func(int) string { return "" })
}

func recordKeyed(ctx context.Context, b *featureBench, n int) error {
	return b.recordAll(ctx, n, func(i int) string { return fmt.Sprint("customer ", i%(1+n/10)) })
}

// timedPublisher starts the clock with its first call.
type timedPublisher struct {
	settle.Publisher
	received func()
}

func (p timedPublisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	p.received()
	return p.Publisher.Publish(ctx, msgs...)
}

func relay(ctx context.Context, b *featureBench, _ int) error {
	to := timedPublisher{new(settlemem.Broker).Queue("bench"), startClock(ctx)}
	return b.serveUntilNone(ctx, &outbox.Relay{Box: b.box, Publisher: to, Done: outbox.OnConfirm}, unsent)
}

func relayAndMark(ctx context.Context, b *featureBench, _ int) error {
	q := new(settlemem.Broker).Queue("bench")
	rt := &settle.Runtime{Logger: errorLogger}
	rt.Add(&outbox.Relay{Box: b.box, Publisher: timedPublisher{q, startClock(ctx)}, Done: outbox.OnMark})
	rt.Handle(q, always(settle.Ack()), settle.Options{Workers: presetWorkers, Middleware: []settle.Middleware{b.box.Middleware()}})
	return runDuring(ctx, rt.Run, func(ctx context.Context) error { return b.awaitNone(ctx, unsent) })
}

// relayPlainly reads and marks 100 records at a time.
func relayPlainly(ctx context.Context, b *featureBench, _ int) error {
	return loop(1, func() (bool, error) {
		ids, err := readIDs(b.sql.QueryContext(ctx, "SELECT id, headers, payload FROM "+unsent+" ORDER BY id LIMIT 100"))
		if err != nil || len(ids) == 0 {
			return false, err
		}
		return true, b.exec(ctx, b.expand("UPDATE bench_outbox SET processed_at = {now} WHERE id IN ('"+strings.Join(ids, "','")+"')"))
	})
}

func purgeOutbox(ctx context.Context, b *featureBench, n int) error {
	deleted, err := b.box.Purge(ctx, time.Hour)
	return counted(deleted, n, err)
}

func consumeOnce(ctx context.Context, b *featureBench, n int) error {
	q := new(settlemem.Broker).Queue("bench")
	msgs := typedMessages(n)
	for i := range msgs {
		msgs[i].ID = fmt.Sprint(i)
	}
	if err := q.Publish(ctx, msgs...); err != nil {
		return err
	}
	return b.handleOrders(ctx, n, func(h txHandler) { b.inbox.Handle(b.app.Runtime, q, h, settle.Options{Workers: presetWorkers}) })
}

func markPlainly(ctx context.Context, b *featureBench, i int) error {
	return b.execInTx(ctx, fmt.Sprintf("%s VALUES ('bench', '%d')", intoInbox, i), fmt.Sprintf("INSERT INTO bench_orders (id) VALUES ('%d')", i))
}

func purgeInbox(ctx context.Context, b *featureBench, n int) error {
	deleted, err := b.inbox.Purge(ctx, time.Hour)
	return counted(deleted, n, err)
}

var yearly = schedule.Cron("0 7 1 1 *", "UTC")

func runSchedules(ctx context.Context, b *featureBench, n int) error {
	s, to := b.service.Scheduler, b.db.Queue(jobsTable())
	for i := range n {
		if err := s.Add(schedule.Entry{Name: fmt.Sprint("report/", i), When: yearly, To: to, Message: orderJob.Periodic(nil), RunOnStart: true}); err != nil {
			return err
		}
	}
	return runDuring(ctx, s.Run, func(ctx context.Context) error {
		return b.awaitNone(ctx, fmt.Sprint("(SELECT COUNT(*) AS n FROM bench_jobs) AS t WHERE n < ", n))
	})
}

func runSchedulePlainly(ctx context.Context, b *featureBench, i int) error {
	return b.execInTx(ctx, fmt.Sprintf("INSERT INTO bench_schedules (entry, last_at) VALUES ('%d', '')", i), insertOneJob)
}

func storedReport(i int) schedule.Stored {
	return schedule.Stored{Name: fmt.Sprint("report/", i), When: yearly, Job: orderJob.Template(order{i})}
}

func putSchedule(ctx context.Context, b *featureBench, i int) error {
	return b.store.Put(ctx, storedReport(i))
}

func insertSchedule(ctx context.Context, b *featureBench, i int) error {
	return b.exec(ctx, intoSchedules+" VALUES "+fmt.Sprintf(scheduleRow, i))
}

func syncSchedules(ctx context.Context, b *featureBench, n int) error {
	list := make([]schedule.Stored, n)
	for i := range list {
		list[i] = storedReport(i)
	}
	return b.store.Sync(ctx, "report/", list)
}

func listSchedules(ctx context.Context, b *featureBench, n int) error {
	return allPages(n, func(after string) ([]schedule.Stored, string, error) { return b.store.List(ctx, "report/", after, 100) })
}

func pauseSchedule(ctx context.Context, b *featureBench, i int) error {
	return b.store.Pause(ctx, fmt.Sprint("report/", i))
}

func pauseSchedulePlainly(ctx context.Context, b *featureBench, i int) error {
	return b.exec(ctx, fmt.Sprintf("UPDATE bench_stored_schedules SET paused = 1 WHERE schedule_name = 'report/%d'", i))
}

func pauseQueue(ctx context.Context, b *featureBench, i int) error {
	return b.service.Control.Pause(ctx, fmt.Sprint("bench_jobs/queue", i))
}

func limitTenant(ctx context.Context, b *featureBench, i int) error {
	return b.service.Control.SetLimit(ctx, tableQueue, control.Limit{By: control.ByKey, Key: fmt.Sprint("tenant", i), Concurrency: 1})
}

// insertSetting stores one row, as a pause or a limit would need.
func insertSetting(ctx context.Context, b *featureBench, i int) error {
	return b.exec(ctx, fmt.Sprintf("INSERT INTO bench_orders (id) VALUES ('%d')", i))
}
