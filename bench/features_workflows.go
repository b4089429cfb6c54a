package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// This file lists the features of workflows, and those that hold or erase one tenant's jobs.

const (
	signalRows    = "bench_jobs WHERE queue = 'settle.signal.flow.signal'"
	childRows     = "bench_jobs WHERE batch_id IS NOT NULL"
	waitingParent = "bench_jobs WHERE " + unfinished + " AND snoozes > 0"
	plainResume   = "UPDATE bench_jobs SET final_state = NULL, processed_at = NULL, retry_after = {now} WHERE "
	childrenOfOne = "SELECT * FROM " + childRows + " LIMIT 20"
)

var workflowFeatures = slices.Concat(
	[]feature{
		{name: "sending signals", size: 50, setUp: inOrder(fillRetries, listIDs), settle: concurrently(sendSignal), plain: concurrently(insertSignal), check: hasRows(signalRows, 1)},
		{name: "a `Map`, to its parent's end", size: 100, settle: mapChildren("bench"), plain: inOrder(insertMany, statement("UPDATE bench_jobs SET "+setCompleted))},
		{name: "cancelling a parent", size: 200, setUp: mapChildren("idle"), settle: cancelParent, plain: statement("UPDATE bench_jobs SET " + setCancel)},
		{name: "deleting a parent", size: 200, setUp: mapChildren("idle"), settle: deleteParent, plain: deleteAll, check: noJobs},
		{name: "`Resume`", size: 50, setUp: cancelledJobs, settle: concurrently(resumeJob), plain: concurrently(resumePlainly), check: hasRows("bench_jobs WHERE "+unfinished, 1)},
		{name: "`DeleteJobs` by `ArgumentEquals`", size: 2000, setUp: fillCompleted, settle: deleteByArgument, plain: statement("DELETE FROM bench_jobs WHERE payload LIKE '%1000007%'")},
		{name: "pausing single tenants", size: 20, settle: concurrently(pauseTenant), plain: concurrently(insertSetting)},
	},
	reading("children", 200, mapChildren("idle"),
		feature{name: "`settle jobs show` of a parent", via: viaCommand, settle: withID("jobs", "show", "bench"), plain: query(childrenOfOne)},
		byPage("a parent", query(childrenOfOne), "source", ownSource, "job", firstID),
	),
	changing(200, mapChildren("idle"), nil,
		feature{name: "`settle jobs signal`", via: viaCommand, settle: signalByCommand, plain: insertSignal},
		feature{name: "`settle jobs cancel` of a parent", via: viaCommand, settle: withID("jobs", "cancel", "-yes", "bench"), plain: statement("UPDATE bench_jobs SET " + setCancel)}),
	changing(20, cancelledJobs, hasRows("bench_jobs WHERE "+unfinished, 1),
		feature{name: "`settle jobs resume`", via: viaCommand, settle: withID("jobs", "resume", "-yes", "bench"), plain: statement(plainResume + ownQueue)}),
	// n ready jobs wait for their tenant's pause, and n/10 other tenants are paused too.
	reading("paused tenants", 500, fillPausedTenants,
		feature{name: "`settle jobs list` with reasons", via: viaCommand, settle: command("jobs", "list", "-key", "tenant0", "bench"), plain: query(allJobs + ownQueue + firstPage)},
		feature{name: "`settle limits` with waiting jobs", via: viaCommand, settle: command("limits"), plain: query(countQueues)},
		byCommand("pause -by key -key another bench", nil),
		byPage("a job that waits for a pause", query(allJobs+"id = 8"), "source", ownSource, "job", firstID),
		byPage("Limits with waiting jobs", query(countQueues), "view", "limits", "queue", tableQueue),
	),
)

var cancelledJobs = inOrder(fillRetries, listIDs, func(ctx context.Context, b *featureBench, _ int) error {
	_, err := b.jobs.ChangeJobs(ctx, b.ids, sqlq.JobChange{Action: sqlq.JobCancel})
	return err
})

func sendSignal(ctx context.Context, b *featureBench, i int) error {
	return flowSignal.Send(ctx, b.jobs, b.ids[i], true)
}

func insertSignal(ctx context.Context, b *featureBench, i int) error {
	return b.exec(ctx, fmt.Sprintf("INSERT INTO bench_jobs (queue, msg_key, payload) VALUES ('settle.signal.flow.signal', '%d', 'true')", i))
}

func signalByCommand(ctx context.Context, b *featureBench, n int) error {
	return command("jobs", "signal", "-yes", "-value", "true", "bench", b.ids[0], flowSignal.Name())(ctx, b, n)
}

// mapChildren returns a task that runs a parent of n children. If they go to a queue other than its own, nothing runs
// them, and the task ends when the parent waits. It sets b.ids to the parent's id.
func mapChildren(queue string) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		a := app.New(b.db, app.Config{TablePrefix: "bench_", Logger: errorLogger})
		parents := a.Queue("bench", presetWorkers)
		a.Router.Use(flowChild)
		received := startClock(ctx)
		flowChild.Work(a.Router, func(_ context.Context, i int, _ *settle.Delivery) (string, error) { return strconv.Itoa(i), nil })
		flowJob.Work(a.Router, func(ctx context.Context, _ flow, _ *settle.Delivery) (bool, error) {
			received()
			_, err := flowChild.Map(ctx, "children", make([]int, n), job.To(queue))
			return true, err
		})
		id, err := flowJob.Enqueue(ctx, parents, flow{})
		if err != nil {
			return err
		}
		b.ids = []string{id}
		reached := sqlCount(b.sql, waitingParent)
		if queue == "bench" {
			reached = sqlCount(b.sql, "bench_jobs WHERE final_state = 'succeeded' AND id = "+id)
		}
		running, stop := context.WithCancel(ctx)
		defer stop()
		go func() {
			defer stop()
			for reached.is(1)(running) != nil && running.Err() == nil {
				wait(running, 2*time.Millisecond)
			}
		}()
		return errors.Join(a.Run(running), ctx.Err())
	}
}

func cancelParent(ctx context.Context, b *featureBench, _ int) error {
	return b.jobs.Cancel(ctx, b.ids[0])
}

func deleteParent(ctx context.Context, b *featureBench, _ int) error {
	_, err := b.service.DeleteJobs(ctx, sqlq.JobFilter{RowID: b.ids[0]})
	return err
}

func resumeJob(ctx context.Context, b *featureBench, i int) error {
	return b.jobs.Resume(ctx, b.ids[i])
}

func resumePlainly(ctx context.Context, b *featureBench, i int) error {
	return b.exec(ctx, b.expand(plainResume+"id = "+b.ids[i]))
}

func deleteByArgument(ctx context.Context, b *featureBench, _ int) error {
	result, err := b.service.DeleteJobs(ctx, sqlq.JobFilter{Argument: sqlq.ArgumentEquals("order", 1000007)})
	return counted(result.Done, 1, err)
}

func pauseTenant(ctx context.Context, b *featureBench, i int) error {
	return b.service.Control.PauseKey(ctx, tableQueue, control.KeyPause{By: control.ByKey, Key: fmt.Sprint("tenant", i)})
}

func fillPausedTenants(ctx context.Context, b *featureBench, n int) error {
	err := cmp.Or(fillWith("queue, msg_key", "'bench', 'tenant0'")(ctx, b, n), limitTenant(ctx, b, 0), concurrently(pauseTenant)(ctx, b, n/10))
	_, id, unread := b.readPlainly(ctx, "SELECT MIN(id) FROM bench_jobs")
	b.ids = []string{id}
	return cmp.Or(err, unread)
}
