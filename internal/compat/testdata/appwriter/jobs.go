package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

const century = 100 * 365 * 24 * time.Hour

var task = job.Define[string]("task")

// A file that only later releases can build changes these in its init function.
var (
	config   app.Config
	features []func(s *schedule.Scheduler, queue func(name string) schedule.Target)
)

// write runs an app, and prints the definitions of its tables.
func write[Q app.Queue](db app.DB[Q]) {
	a := app.New(db, config)
	check(a.Migrate(ctx))
	emails := a.Queue("emails", 1)
	fmt.Println(engine.NewQueue(db.Database(), emails.Table()).Schema())
	fmt.Println(a.Scheduler.Schema())
	fmt.Println(a.Control.Schema())
	fmt.Println(a.Batches(emails).Schema())

	// These jobs run once, as do the two runs at start.
	must(task.EnqueueMany(ctx, emails, []string{"retried", "dead"}))
	must(task.Enqueue(ctx, a.Queue("limits", 1), "attempts", job.AttemptLimit(2)))
	writeUniquePer(a.Queue("periods", 1))
	starts := a.Queue("starts", 1)
	for _, name := range []string{"Recent Start", "Old Start"} {
		check(a.Scheduler.Add(schedule.Entry{
			Name: name, When: schedule.Every(century), To: starts, Message: task.Periodic(nil), RunOnStart: true,
		}))
	}
	run(a.Base, 6)

	must(task.Enqueue(ctx, emails, "ready"))
	must(task.Enqueue(ctx, a.EnqueueOnly("limits"), "time", job.TimeLimit(90*time.Minute)))
	check(a.Control.Pause(ctx, control.NameOf(a.EnqueueOnly("paused"))))
	members := a.EnqueueOnly("members")
	b := must(a.Batches(members).Create(ctx, batch.OnFinish(task, "completion")))
	must(task.Enqueue(ctx, b, "member"))
	check(b.Close(ctx))
	for _, feature := range features {
		feature(a.Scheduler, func(name string) schedule.Target { return a.EnqueueOnly(name) })
	}
}

// writeUniquePer leaves three keys whose periods are in 2126. The job "completed" is due immediately.
func writeUniquePer(q sqlq.Queue) {
	due := job.At(time.Date(2126, 1, 2, 9, 10, 0, 0, time.UTC))
	must(task.Enqueue(ctx, q, "waiting", due, job.UniquePer("waiting", time.Hour)))
	must(job.Define[string]("task:weekly").Enqueue(ctx, q, "colon", due, job.UniquePer("müller", 7*24*time.Hour)))
	id := must(task.Enqueue(ctx, q, "completed", due, job.UniquePer("completed", 24*time.Hour)))
	check(q.Reschedule(ctx, id, 0))
}

// run returns when n jobs have been settled.
func run(a *app.Base, n int) {
	task.Handle(a.Router, func(_ context.Context, name string, _ *settle.Delivery) settle.Outcome {
		switch name {
		case "retried", "attempts":
			return settle.RetryAfter(time.Minute, errors.New("timeout"))
		case "dead":
			return settle.DeadLetter(errors.New("card declined"))
		}
		return settle.Ack()
	})
	running, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		for settled(a.Runtime) < n {
			time.Sleep(10 * time.Millisecond)
		}
	}()
	check(a.Run(running))
}

func settled(rt *settle.Runtime) (n int) {
	for _, sub := range rt.Subscriptions() {
		counts := sub.Status().Counts
		n += int(counts.Ack + counts.Retry + counts.DeadLetter)
	}
	return n
}
