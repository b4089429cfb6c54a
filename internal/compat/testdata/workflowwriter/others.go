// This file writes the release's other new formats: paused values, links of holds, and sent records.

package main

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

var task = job.Define[string]("task")

// writePauses pauses a key, a job type and a header value, and enqueues a job with each and one with none.
func writePauses[Q app.Queue](a *app.App[Q]) {
	q := a.EnqueueOnly("tenants")
	for _, p := range []control.KeyPause{
		{By: control.ByKey, Key: "müller & 'sons'"},
		{By: control.ByType, Key: "export"},
		{By: control.ByHeader("region"), Key: "eu", Until: time.Date(2126, 1, 2, 0, 0, 0, 0, time.UTC)},
	} {
		check(a.Control.PauseKey(ctx, control.NameOf(q), p))
	}
	must(task.Enqueue(ctx, q, "key", job.Key("müller & 'sons'")))
	must(job.Define[string]("export").Enqueue(ctx, q, "type"))
	must(task.Enqueue(ctx, q, "header", job.Header("region", "eu")))
	must(task.Enqueue(ctx, q, "free"))
}

// writeHolds enqueues two jobs with one key. The hold belongs to the second.
func writeHolds[Q app.Queue](a *app.App[Q]) {
	held := a.EnqueueOnly("held jobs")
	q := engine.NewQueue(held.Database(), held.Table())
	must(task.Enqueue(ctx, q, "former owner", job.Key("former owner"), job.UniqueFor("order 7", century)))
	check(q.ReleaseUnique(ctx, task.UniqueKey("order 7")))
	must(task.Enqueue(ctx, q, "owner", job.Key("owner"), job.UniqueFor("order 7", century)))
}

type stopper func()

func (stop stopper) Publish(context.Context, ...settle.Message) error {
	stop()
	return nil
}

// writeOutbox sends a job with one attempt under OnMark, and then records a message that has a hold.
func writeOutbox(db outbox.DB) {
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
	fmt.Println(must(box.Schema(ctx)))
	check(box.CreateTable(ctx))
	must(task.Enqueue(ctx, box.Publisher(), "sent", job.To("orders"), job.AttemptLimit(1)))
	running, stop := context.WithCancel(ctx)
	check((&outbox.Relay{Box: box, Done: outbox.OnMark, Publisher: stopper(stop)}).Run(running))
	must(task.Enqueue(ctx, box.Publisher(), "owner", job.To("orders"), job.Key("owner"), job.UniqueFor("order 7", century)))
}
