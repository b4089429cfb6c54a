package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

func init() {
	features = append(features, writeTypedJobs, writeControl)
	tables = append(tables, control.DefaultTable)
}

// consume runs handler on src until it has returned n times.
func consume(rt *settle.Runtime, src settle.Source, n int, handler settle.Handler) {
	running, stop := context.WithCancel(ctx)
	defer stop()
	rt.Handle(src, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if n--; n == 0 {
			time.AfterFunc(time.Second, stop)
		}
		return handler(ctx, d)
	}, options())
	check(rt.Run(running))
}

func writeTypedJobs() {
	q, index := group("typed"), job.Define[string]("index")
	must(index.Enqueue(ctx, q, "snoozed"))
	consume(new(settle.Runtime), q, 2, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		return settle.Snooze(time.Duration(d.Snoozes) * time.Minute)
	})
	must(index.Enqueue(ctx, q, "unique", job.Unique("user:1")))
	must(index.Enqueue(ctx, q, "window", job.UniqueFor("2", century)))
	must(index.Enqueue(ctx, q, "waiting", job.UniqueWhileWaiting("3")))
	must(index.Enqueue(ctx, q, "superseded", job.Debounce("4", century)))
	must(job.Define[string]("index:order").Enqueue(ctx, q, "colon", job.Unique("5")))
}

func writeControl() {
	ctl := control.New(db, control.Options{Lease: century})
	fmt.Println(ctl.Schema())
	check(ctl.CreateTable(ctx))
	check(ctl.Pause(ctx, "jobs/paused"))
	check(ctl.PauseUntil(ctx, "paused-until", time.Date(2126, 1, 1, 0, 0, 0, 0, time.UTC)))
	check(ctl.PauseUntil(ctx, "pause-ended", time.Now().Add(time.Minute)))
	for _, limit := range []control.Limit{
		{Concurrency: 20},
		{By: control.ByHeader("tenant"), Concurrency: 2, Rate: 2.5, Burst: 7},
		{By: control.ByHeader("tenant"), Key: "müller & 'sons'", Concurrency: 5},
		{By: control.ByKey, Concurrency: 1},
		{By: control.ByKey, Key: "exempt"},
		{By: control.ByType, Key: "index", Rate: 100},
	} {
		check(ctl.SetLimit(ctx, "jobs/limited", limit))
	}

	// This token bucket is emptied, and takes three centuries to refill.
	const burst = 900 // bac4fa6 stalls once a bucket needs over 292 years to refill
	check(ctl.SetLimit(ctx, "drained", control.Limit{Rate: 1e-7, Burst: burst}))
	drained := new(settlemem.Broker).Queue("drained")
	check(drained.Publish(ctx, make([]settle.Message, burst)...))
	consume(&settle.Runtime{Control: ctl}, drained, burst, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })

	// The process exits while this handler holds its permits.
	table := sqlq.Standard("jobs", "limited")
	table.Form = sqlq.Lease{For: century}
	limited := newQueue(table)
	check(limited.Publish(ctx, message("held")))
	rt := &settle.Runtime{Control: ctl}
	rt.Handle(limited, func(context.Context, *settle.Delivery) settle.Outcome { select {} }, options())
	go func() { log.Panic(rt.Run(ctx)) }()
	for running := 0; running < 3; time.Sleep(100 * time.Millisecond) {
		running = 0
		for _, usage := range must(ctl.Queue(ctx, "jobs/limited")).Usage {
			running += usage.Running
		}
	}
}
