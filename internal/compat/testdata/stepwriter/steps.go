// This file replaces appwriter/jobs.go in the program that leaves jobs between their steps. See ../generate.sh.

package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
)

var task = job.Define[string]("task")

// write leaves one job in a sleep, and one in the second iteration of a loop. The queue "keys" lists the idempotency
// key of each of their steps. To learn those, a job first runs to its end, and then deletes its stored steps.
func write[Q app.Queue](db app.DB[Q]) {
	a := app.New(db, app.Config{})
	check(a.Migrate(ctx))
	steps := a.Queue("steps", 1)
	keys := a.EnqueueOnly("keys")
	fmt.Println(engine.NewQueue(db.Database(), steps.Table()).Schema())
	fmt.Println(a.Scheduler.Schema())
	fmt.Println(a.Control.Schema())
	fmt.Println(a.Batches(steps).Schema())

	const pause = 5 * time.Second
	var interrupted sync.WaitGroup
	task.Work(a.Router, func(ctx context.Context, stopsIn string, d *settle.Delivery) error {
		isTrial := d.Snoozes == 0
		if !isTrial {
			defer interrupted.Done()
		}
		note := func(ctx context.Context, position string) {
			if isTrial {
				must(task.Enqueue(ctx, keys, job.IdempotencyKey(ctx), job.Key(stopsIn+": "+position)))
			}
		}
		step := func(ctx context.Context, name, position string) {
			must(job.Step(ctx, name, func(ctx context.Context) (string, error) {
				note(ctx, position)
				return position, nil
			}))
		}
		step(ctx, "send", "notice")
		var sleep time.Duration
		if !isTrial && stopsIn == "sleep" {
			sleep = pause
		}
		if err := job.Sleep(ctx, "wait", sleep); err != nil {
			return err
		}
		_, err := job.Loop(ctx, "pages", 0, func(ctx context.Context, page int) (int, bool, error) {
			note(ctx, fmt.Sprint("page ", page))
			step(ctx, "render", fmt.Sprint("render ", page))
			if !isTrial && page == 1 {
				return page, true, job.Snooze(pause)
			}
			step(ctx, "send", fmt.Sprint("send ", page))
			return page + 1, page < 2, nil
		})
		if err != nil {
			return err
		}
		step(ctx, "publish", "publish")
		must(db.Database().DB.Exec(ctx, "UPDATE jobs SET steps = NULL WHERE id = "+d.ID))
		return job.Snooze(time.Millisecond)
	})
	interrupted.Add(2)
	must(task.EnqueueMany(ctx, steps, []string{"sleep", "loop"}))
	running, stop := context.WithCancel(ctx)
	go func() {
		interrupted.Wait()
		stop()
	}()
	check(a.Run(running))
}
