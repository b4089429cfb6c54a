package main

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file lists the features that handle many keys, rows or queues in one call.

var (
	unique       = keyedAs{}
	whileWaiting = keyedAs{Unique: settle.Unique{Scope: settle.UniqueWhileWaiting}}
	debounced    = keyedAs{Unique: settle.Unique{Replace: true}, delay: time.Hour}
	oneKey       = keyedAs{Unique: debounced.Unique, delay: time.Hour, keys: 1}
	heldForHour  = keyedAs{Unique: settle.Unique{For: time.Hour}}
	everyOther   = keyedAs{Unique: debounced.Unique, delay: time.Hour, step: 2}
)

var bulkFeatures = []feature{
	{name: "unique messages in an outbox, in a `*sql.Tx`", size: 500, setUp: useOutbox, settle: recordUnique, plain: recordPlainly},
	{name: "bulk `Unique`", size: 500, settle: unique.enqueue, plain: insertUnique},
	{name: "bulk `Unique`, all duplicates", size: 500, setUp: unique.enqueue, settle: unique.enqueue, plain: insertUnique},
	{name: "bulk `UniqueWhileWaiting`", size: 500, settle: whileWaiting.enqueue, plain: insertUnique},
	{name: "bulk `UniqueFor`", size: 500, settle: heldForHour.enqueue, plain: insertUnique},
	{name: "bulk `Debounce`", size: 500, settle: debounced.enqueue, plain: upsert},
	{name: "bulk `Debounce`, all waiting", size: 500, setUp: debounced.enqueue, settle: debounced.enqueue, plain: upsert},
	{name: "bulk `Debounce`, every other waiting", size: 500, setUp: everyOther.enqueue, settle: debounced.enqueue, plain: upsert},
	{name: "`Debounce` of one key, in one call", size: 400, settle: oneKey.enqueue},
	{name: "bulk enqueue, 1% rejected", size: 500, setUp: addConstraint, settle: enqueueRejected},
	{name: "paging a batch's members", size: 1000, shares: "batch", setUp: fillMembers, settle: pageMembers, plain: pagePlainly},
	{name: "`settle status`, by queues", via: viaCommand, size: 50, shares: "queues", setUp: fillQueues, settle: command("status"), plain: query("SELECT queue, COUNT(*), MIN(retry_after) FROM bench_jobs GROUP BY queue")},
}

var memoryFeatures = []feature{
	{name: "steps under `jobtest`", size: 100, settle: testSteps},
	{name: "distinct priorities in `settlemem`", size: 5000, settle: drainPriorities},
	{name: "`Debounce` in `settlemem`", size: 5000, settle: debounceInMemory},
}

// keyedAs describes messages with unique keys.
type keyedAs struct {
	settle.Unique
	prefix string
	delay  time.Duration
	keys   int // the number of different keys; 0 gives each message its own
	step   int // between the numbers of two keys; 0 means 1
}

func uniqueMessages(k keyedAs, n int) []settle.Message {
	msgs := make([]settle.Message, n)
	for i := range msgs {
		k.Key = fmt.Sprint(k.prefix, i%cmp.Or(k.keys, n)*cmp.Or(k.step, 1))
		msgs[i] = settle.Message{To: "bench", Body: payload, Unique: k.Unique, Delay: k.delay}
	}
	return msgs
}

func (k keyedAs) enqueue(ctx context.Context, b *featureBench, n int) error {
	_, err := b.jobs.Enqueue(ctx, uniqueMessages(k, n)...)
	return err
}

const (
	intoJobs = "INSERT INTO bench_jobs (queue, payload, unique_key)"
	onKey    = "ON CONFLICT (queue, unique_key) WHERE unique_key IS NOT NULL DO "
)

var keyedRow = "('bench', '" + string(payload) + "', '%d')"

func insertUnique(ctx context.Context, b *featureBench, n int) error {
	return b.insertPlainly(ctx, n, intoJobs, keyedRow, b.either(onKey+"NOTHING", "ON DUPLICATE KEY UPDATE id = id"))
}

func upsert(ctx context.Context, b *featureBench, n int) error {
	conflict := b.either(onKey+"UPDATE SET payload = excluded.payload", "ON DUPLICATE KEY UPDATE payload = VALUES(payload)")
	return b.insertPlainly(ctx, n, intoJobs, keyedRow, conflict+", retry_after = "+b.after("3600"))
}

// useOutbox lets the outbox read its tables' columns.
func useOutbox(ctx context.Context, b *featureBench, _ int) error {
	return b.box.Publisher().Publish(ctx, uniqueMessages(keyedAs{prefix: "first"}, 1)...)
}

func recordUnique(ctx context.Context, b *featureBench, n int) error {
	return b.inTx(ctx, func(_ *sql.Tx, tx engine.Execer) error { return b.box.Record(ctx, tx, uniqueMessages(unique, n)...) })
}

// recordPlainly writes one table, whose primary key is the unique key.
func recordPlainly(ctx context.Context, b *featureBench, n int) error {
	return b.insertPlainly(ctx, n, "INSERT INTO bench_outbox (name, payload, id)", keyedRow, b.either("ON CONFLICT DO NOTHING", "ON DUPLICATE KEY UPDATE id = id"))
}

func addConstraint(ctx context.Context, b *featureBench, _ int) error {
	*b.outdated = true
	if err := b.exec(ctx, "ALTER TABLE bench_jobs ADD CONSTRAINT bench_no_priority CHECK (priority = 0)"); err != nil {
		return err
	}
	b.jobs = engine.NewQueue(b.jobs.Database(), jobsTable())
	return b.jobs.Publish(ctx, settle.Message{})
}

func enqueueRejected(ctx context.Context, b *featureBench, n int) error {
	msgs := slices.Repeat([]settle.Message{{Body: payload}}, n)
	for i := 0; i < n; i += 100 {
		msgs[i].Priority = 1
	}
	for i, err := range settle.PublishErrors(b.jobs.Publish(ctx, msgs...), n) {
		if settle.IsPermanent(err) != (i%100 == 0) {
			return fmt.Errorf("message %d has the result %v", i, err)
		}
	}
	return nil
}

func fillMembers(ctx context.Context, b *featureBench, n int) (err error) {
	if b.batch, err = b.batches.Create(ctx); err != nil {
		return err
	}
	return cmp.Or(b.batch.Publish(ctx, slices.Repeat([]settle.Message{{Body: payload}}, n)...), b.refresh(ctx, true))
}

func pageMembers(ctx context.Context, b *featureBench, n int) error {
	for after := ""; ; {
		page, next, err := b.batch.Members(ctx, batch.MemberQuery{After: after})
		if n -= len(page); err == nil && next == "" && n != 0 {
			err = fmt.Errorf("%d members are missing", n)
		}
		if after = next; err != nil || next == "" {
			return err
		}
	}
}

func pagePlainly(ctx context.Context, b *featureBench, _ int) (err error) {
	for n, after := 100, "0"; n == 100 && err == nil; {
		n, after, err = b.readPlainly(ctx, "SELECT id, t.* FROM bench_jobs AS t WHERE batch_id = '"+b.batch.ID()+"' AND id > "+after+" ORDER BY t.id LIMIT 100")
	}
	return err
}

func fillQueues(ctx context.Context, b *featureBench, n int) error {
	msgs := make([]settle.Message, 20*n)
	for i := range msgs {
		msgs[i] = settle.Message{To: fmt.Sprint("queue", i%n), Body: payload}
	}
	return cmp.Or(b.jobs.Publish(ctx, msgs...), b.refresh(ctx, true))
}

var manyStepsJob = job.Define[int]("bench.many-steps")

// benchT is the part of a test that jobtest uses unless it fails.
type benchT struct {
	testing.TB
	ctx context.Context
}

func (t benchT) Context() context.Context { return t.ctx }
func (benchT) Helper()                    {}

func testSteps(ctx context.Context, _ *featureBench, n int) (err error) {
	var router job.Router
	manyStepsJob.Work(&router, func(ctx context.Context, n int, _ *settle.Delivery) error {
		for i := 0; i < n && err == nil; i++ {
			_, err = job.Step(ctx, fmt.Sprint("step ", i), func(context.Context) (int, error) { return i, nil })
		}
		return err
	})
	jobtest.Run(benchT{ctx: ctx}, &router, manyStepsJob, n)
	return err
}

func drainPriorities(ctx context.Context, _ *featureBench, n int) error {
	q := new(settlemem.Broker).Queue("bench")
	msgs := make([]settle.Message, n)
	for i, priority := range rand.Perm(n) {
		msgs[i].Priority = priority
	}
	if err := q.Publish(ctx, msgs...); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	rt := &settle.Runtime{Logger: errorLogger}
	rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome {
		if n--; n == 0 {
			stop()
		}
		return settle.Ack()
	}, settle.Options{Workers: 1})
	return rt.Run(ctx)
}

func debounceInMemory(ctx context.Context, _ *featureBench, n int) error {
	msgs := uniqueMessages(debounced, n)
	return new(settlemem.Broker).Queue("bench").Publish(ctx, append(msgs, msgs...)...)
}
