package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

func init() {
	features = append(features, writeRecords, writeSteps, writeBatches, writeReports)
	tables = append(tables, "tasks", "tasks_batches", "tasks_batch_parts", "reports")
}

var task = job.Define[string]("task")

func tasks(name string) *engine.Queue {
	return engine.NewQueue(db.Database(), sqlq.Jobs("tasks", name))
}

// work runs handler on the jobs of q until it has returned n times.
func work(rt *settle.Runtime, q *engine.Queue, n int, handler func(context.Context, string, *settle.Delivery) settle.Outcome) {
	router := job.NewRouter()
	task.Handle(router, handler)
	consume(rt, q, n, router.Handler())
}

// writeRecords leaves one job in each final state. Their ids are 1 to 5.
func writeRecords() {
	q := tasks("records")
	fmt.Println(q.Schema())
	check(q.CreateTable(ctx))
	must(task.Enqueue(ctx, q, "expired", job.Expires(time.Millisecond)))
	must(task.EnqueueMany(ctx, q, []string{"succeeded", "dropped", "dead"}))
	check(q.Cancel(ctx, must(task.Enqueue(ctx, q, "cancelled"))))
	work(new(settle.Runtime), q, 4, func(ctx context.Context, ending string, d *settle.Delivery) settle.Outcome {
		switch {
		case ending == "dropped":
			return settle.Drop(errors.New("obsolete"))
		case ending == "dead":
			return settle.DeadLetter(errors.New("card declined"))
		case d.Attempt == 1:
			panic("out of range")
		}
		check(job.SetProgress(ctx, 3, 10, "müller"))
		check(job.SetResult(ctx, map[string]int{"total": 42}))
		return settle.Ack()
	})
}

// writeSteps leaves one job asleep, and one halfway through a loop. The queue "keys" gets the
// idempotency keys of the iteration and the step that were interrupted.
func writeSteps() {
	q := tasks("steps")
	must(task.EnqueueMany(ctx, q, []string{"asleep", "interrupted"}))
	recordKey := func(ctx context.Context, name string) {
		check(tasks("keys").Publish(ctx, settle.Message{Key: name, Body: []byte(job.IdempotencyKey(ctx))}))
	}
	page := func(ctx context.Context, n int) (int, bool, error) {
		must(job.Step(ctx, fmt.Sprint("load ", n), func(context.Context) (int, error) { return 10 * n, nil }))
		if n == 0 {
			return 1, true, nil
		}
		recordKey(ctx, "pages")
		_, err := job.Step(ctx, fmt.Sprint("charge ", n), func(ctx context.Context) (int, error) {
			recordKey(ctx, "charge 1")
			return 0, errors.New("timeout")
		})
		return n, true, err
	}
	work(new(settle.Runtime), q, 3, func(ctx context.Context, name string, _ *settle.Delivery) settle.Outcome {
		must(job.Step(ctx, "reserve", func(context.Context) (string, error) { return "müller", nil }))
		duration := map[string]time.Duration{"asleep": century, "interrupted": 2 * time.Second}[name]
		if err := job.Sleep(ctx, "wait", duration); err != nil {
			return settle.Retry(err)
		}
		_, err := job.Loop(ctx, "pages", 0, page)
		return settle.RetryAfter(time.Minute, err)
	})
}

// writeBatches leaves a failed batch whose completion job waits, an open batch, and a closed batch
// with a child. Only the members in the queue "members" have run.
func writeBatches() {
	q := tasks("members")
	batches := batch.New(q, batch.Options{})
	fmt.Println(batches.Schema())
	check(batches.CreateTable(ctx))
	create := func(name string, options ...batch.Option) *batch.Batch {
		options = append(options, batch.Name(name), batch.OnFinish(task, name, job.To("completions")))
		b := must(batches.Create(ctx, options...))
		must(task.Enqueue(ctx, b, "succeeds"))
		return b
	}
	failed := create("failed")
	must(task.Enqueue(ctx, failed, "fails"))
	check(failed.Close(ctx))
	create("open")
	parent := create("parent")
	child := create("child", batch.Parent(parent))
	must(task.Enqueue(ctx, child, "succeeds", job.To("pending")))
	check(child.Close(ctx))
	check(parent.Close(ctx))

	rt := new(settle.Runtime)
	rt.Add(batch.New(q, batch.Options{Every: 50 * time.Millisecond}))
	work(rt, q, 5, func(_ context.Context, member string, _ *settle.Delivery) settle.Outcome {
		if member == "fails" {
			return settle.DeadLetter(errors.New("card declined"))
		}
		return settle.Ack()
	})
}

// writeReports leaves the report of a stopped worker, and the history of its three jobs.
func writeReports() {
	ctl := control.New(db, control.Options{Table: "reports", Version: "v1.2.3"})
	fmt.Println(ctl.Schema())
	check(ctl.CreateTable(ctx))
	q := tasks("reported")
	must(task.EnqueueMany(ctx, q, []string{"succeeds", "succeeds", "fails"}))
	work(&settle.Runtime{Control: ctl}, q, 3, func(_ context.Context, name string, _ *settle.Delivery) settle.Outcome {
		if name == "fails" {
			return settle.DeadLetter(errors.New("card declined"))
		}
		return settle.Ack()
	})
}
