package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file lists the features of the command and the web UI on queue tables. features_ui.go has the UI's client.

const (
	ownQueue   = "queue = 'bench'"
	deadQueue  = "queue = 'bench.dead'"
	unfinished = ownQueue + " AND processed_at IS NULL"
	firstPage  = " LIMIT 50"

	countQueues = "SELECT queue, COUNT(*), COUNT(processed_at), MIN(retry_after) FROM bench_jobs GROUP BY queue"
	countCauses = "SELECT COALESCE(cause, ''), COUNT(*) FROM bench_jobs WHERE "
	findOrder   = "SELECT id FROM bench_jobs WHERE payload LIKE '%1000007%'"
	allJobs     = "SELECT * FROM bench_jobs WHERE "
	allControls = "SELECT * FROM bench_settle_control"
	allStored   = "SELECT * FROM bench_stored_schedules"

	plainCancel   = "UPDATE bench_jobs SET final_state = 'cancelled', processed_at = {now} WHERE " + unfinished
	plainRunNow   = "UPDATE bench_jobs SET retry_after = {now} WHERE " + unfinished
	plainPriority = "UPDATE bench_jobs SET priority = 5 WHERE " + unfinished
	plainRedrive  = "UPDATE bench_jobs SET queue = 'bench', attempt = 1, final_state = NULL, cause = NULL, retry_after = {now} WHERE " + deadQueue
	plainPurge    = "DELETE FROM bench_jobs WHERE " + deadQueue
	plainRunAgain = "INSERT INTO bench_jobs (queue, headers, payload) SELECT queue, headers, payload FROM bench_jobs"
)

var toolFeatures = slices.Concat(
	// A table with n completed jobs in ten queues, and a tenth as many retries, dead letters and ready jobs.
	reading("history", 5000, fillHistory,
		byCommand("status", query(countQueues)),
		byCommand("queues", query(countQueues)),
		byCommand("depth bench", query("SELECT COUNT(*), MIN(retry_after) FROM bench_jobs WHERE "+unfinished)),
		byCommand("tail bench", query(allJobs+unfinished+" LIMIT 10")),
		byCommand("jobs list", query(allJobs+ownQueue+firstPage)),
		byCommand("jobs list -limit 0 -json", query(allJobs+"1 = 1")),
		byCommand("jobs list -argument order=1000007", query(findOrder)),
		byCommand("jobs list -text 1000007", query(findOrder)),
		byCommand("jobs list -id 8", query("SELECT id FROM bench_jobs WHERE id = 8 OR CONCAT(headers, '') LIKE '%\"8\"%'")),
		feature{name: "`settle jobs show`", via: viaCommand, settle: withID("jobs", "show", "bench"), plain: query(allJobs + "id = 8")},
		byCommand("jobs causes", query(countCauses+unfinished+" GROUP BY cause")),
		byCommand("dead list bench.dead", query(countCauses+deadQueue+" GROUP BY cause")),
		byCommand("dead list -each bench.dead", query(allJobs+deadQueue+firstPage)),
		byCommand("dead list -each -limit 0 -json bench.dead", query(allJobs+deadQueue)),
		byPage("Queues", query(countQueues)),
		byPage("a queue's completed jobs", query(allJobs+ownQueue+" AND processed_at IS NOT NULL ORDER BY processed_at DESC"+firstPage), "source", ownSource, "state", "completed"),
		byPage("a queue's retries by cause", query(countCauses+unfinished+" GROUP BY cause"), "source", ownSource, "state", "retrying", "view", "causes"),
		byPage("dead letters by cause", query(countCauses+deadQueue+" GROUP BY cause"), "source", ownSource),
		byPage("one job", query(allJobs+"id = 8"), "source", ownSource, "job", firstID),
		byPage("All jobs", inOrder(query(countQueues), query(allJobs+"processed_at IS NOT NULL ORDER BY id DESC"+firstPage)), "source", "table bench_jobs", "state", "completed"),
		byPage("All jobs by cause", query(countCauses+"processed_at IS NULL GROUP BY cause"), "source", "table bench_jobs", "state", "retrying", "view", "causes"),
		byPage("Search by argument", query(findOrder), "view", "search", "argument", "order=1000007"),
	),
	// n queues, each with 20 jobs and a limit.
	reading("limited queues", 20, fillLimitedQueues,
		byCommand("limits", query(allControls)),
		byCommand("workers", query(allControls)),
		feature{name: "`settle pause -queue '*'` and `resume`", via: viaCommand, settle: inOrder(command("pause", "-queue", "*"), command("resume", "-queue", "*"))},
		byCommand("limits set -concurrency 4 queue0", nil),
		feature{name: "`settle jobs list -text`, by queues", via: viaCommand, settle: command("jobs", "list", "-text", "1000007"), plain: query(findOrder)},
		byPage("Queues, by queues", query(countQueues)),
		byPage("Search, by queues", query(findOrder), "view", "search", "argument", "order=1000007"),
		byPage("Limits", query(allControls), "view", "limits"),
		byPage("Workers", query(allControls), "view", "workers"),
		byPage("History", query(allControls), "view", "history", "queue", "bench_jobs/queue0"),
	),
	reading("batch of tools", 500, fillMembers,
		byCommand("batches list", query("SELECT * FROM bench_jobs_batches")),
		feature{name: "`settle batches show`", via: viaCommand, settle: withBatch("show"), plain: query(countQueues)},
		feature{name: "`settle batches members`", via: viaCommand, settle: withBatch("members", "-limit", "50"), plain: query(allJobs + ownQueue + firstPage)},
		byPage("Batches", query("SELECT * FROM bench_jobs_batches"), "view", "batches"),
	),
	reading("entries", 10, fillEntries,
		byCommand("schedules", query("SELECT * FROM bench_schedules")),
		byPage("Schedules", query("SELECT * FROM bench_schedules"), "view", "schedules"),
	),
	reading("paused stored schedules", 1000, fillPausedStore,
		byCommand("stored-schedules list -limit 0 -json", query(allStored)),
		byCommand("stored-schedules list -only paused -limit 0 -json", query(allStored+" WHERE paused = 1")),
		byCommand("stored-schedules run report/1", nil),
		byPage("Stored schedules", query(allStored+firstPage), "view", "schedules", "store", "bench_stored_schedules"),
	),
	changing(500, fillRetries, hasRows("bench_jobs WHERE priority = 5", 1), byCommand("jobs priority -to 5 -all -yes bench", statement(plainPriority))),
	changing(500, fillRetries, nil, byCommand("jobs run -all -yes bench", statement(plainRunNow)), byAction("Run now", "retrying", "run", plainRunNow)),
	changing(500, fillRetries, hasRows("bench_jobs WHERE final_state = 'cancelled'", 1),
		byCommand("jobs cancel -all -yes bench", statement(plainCancel)), byAction("Cancel", "retrying", "cancel", plainCancel)),
	changing(1000, fillCompleted, hasRows("bench_jobs", 0),
		byCommand("jobs delete -state completed -yes bench", statement("DELETE FROM bench_jobs WHERE "+ownQueue)),
		byCommand("jobs delete -type "+messageType+" -queue * -yes", statement("DELETE FROM bench_jobs"))),
	changing(100, fillCompleted, hasRows("bench_jobs WHERE "+unfinished, 1), byAction("Run again", "completed", "again", plainRunAgain)),
	changing(500, fillLetters, hasRows("bench_jobs WHERE "+unfinished, 1),
		byCommand("dead redrive -all bench.dead", statement(plainRedrive)), byAction("Redrive", "dead", "send back", plainRedrive)),
	changing(500, fillLetters, hasRows("bench_jobs", 0),
		byCommand("dead delete -all -yes bench.dead", statement(plainPurge)), byAction("Delete", "dead", "delete", plainPurge)),
	changing(500, fillMembers, hasRows("bench_jobs WHERE final_state = 'cancelled'", 1),
		feature{name: "`settle batches cancel`", via: viaCommand, settle: withBatch("cancel", "-yes"), plain: statement(plainCancel)}),
	changing(500, nil, hasRows("bench_jobs", 1),
		feature{name: "`settle publish`", via: viaCommand, settle: publishFile(), plain: insertUnique},
		feature{name: "`settle publish -unique`", via: viaCommand, settle: publishFile("-unique", "{.order}"), plain: insertUnique}),
)

// reading returns rows that share a set-up.
func reading(name string, size int, setUp task, rows ...feature) []feature {
	for i := range rows {
		rows[i].shares, rows[i].size, rows[i].setUp = name, size, setUp
	}
	return rows
}

// changing returns rows that each need the set-up again.
func changing(size int, setUp, check task, rows ...feature) []feature {
	for i := range rows {
		rows[i].size, rows[i].setUp, rows[i].check = size, setUp, check
	}
	return rows
}

func byCommand(line string, plain task) feature {
	return feature{name: "`settle " + line + "`", via: viaCommand, settle: command(strings.Fields(line)...), plain: plain}
}

// withID runs a command on the first job of fillHistory.
func withID(args ...string) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		return command(slices.Concat(args, b.ids)...)(ctx, b, n)
	}
}

// withBatch runs a subcommand of batches on the batch of fillMembers.
func withBatch(args ...string) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		return command(slices.Concat([]string{"batches"}, args, []string{b.batch.ID()})...)(ctx, b, n)
	}
}

func publishFile(flags ...string) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		file, err := os.CreateTemp("", "settle-orders")
		if err != nil {
			return err
		}
		defer os.Remove(file.Name())
		var lines strings.Builder
		for i := range n {
			lines.WriteString(strings.Replace(string(payload), "1000", fmt.Sprint(firstOrder+i), 1) + "\n")
		}
		_, err = file.WriteString(lines.String())
		if err := cmp.Or(err, file.Close()); err != nil {
			return err
		}
		return command(slices.Concat([]string{"publish"}, flags, []string{"bench", file.Name()})...)(ctx, b, n)
	}
}

// fillWith returns a set-up that inserts n jobs. In values, {now} and {later} stand for times.
func fillWith(columns, values string) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		values := strings.NewReplacer("{now}", b.now, "{later}", b.after("3600")).Replace(values)
		return cmp.Or(b.insertOrders(ctx, n, string(payload), columns, values), b.refresh(ctx, true))
	}
}

var (
	fillRetries   = fillWith("queue, attempt, cause, retry_after", "'bench', 2, CONCAT('order ', d.i, ': timeout'), {later}")
	fillCompleted = fillWith("queue, attempt, final_state, processed_at", "'bench', 2, 'succeeded', {now}")
	fillLetters   = fillWith("queue, attempt, final_state, cause, retry_after", "'bench.dead', 2, 'dead', CONCAT('order ', d.i, ': timeout'), {now}")
)

func fillHistory(ctx context.Context, b *featureBench, n int) error {
	const queue = "CASE WHEN d.i % 10 = 0 THEN 'bench' ELSE CONCAT('queue', d.i % 10) END"
	err := cmp.Or(fillWith("queue, attempt, final_state, processed_at", queue+", 2, 'succeeded', {now}")(ctx, b, n),
		inOrder(fillRetries, fillLetters, fillWith("queue", "'bench'"))(ctx, b, n/10))
	_, id, unread := b.readPlainly(ctx, "SELECT MIN(id) FROM bench_jobs")
	b.ids = []string{id}
	return cmp.Or(err, unread)
}

func fillLimitedQueues(ctx context.Context, b *featureBench, n int) error {
	for i := range n {
		if err := b.service.Control.SetLimit(ctx, fmt.Sprint("bench_jobs/queue", i), control.Limit{Concurrency: 2}); err != nil {
			return err
		}
	}
	return fillQueues(ctx, b, n)
}

// fillEntries adds schedules in code, and pauses each so that it has a row.
func fillEntries(ctx context.Context, b *featureBench, n int) error {
	for i := range n {
		b.service.Schedule(fmt.Sprint("report-", i), schedule.Every(time.Hour), b.db.Queue(jobsTable()), func(time.Time) settle.Message { return settle.Message{Body: payload} })
	}
	for i := range n {
		if err := b.service.Scheduler.Pause(ctx, fmt.Sprint("report-", i)); err != nil {
			return err
		}
	}
	return nil
}

func fillPausedStore(ctx context.Context, b *featureBench, n int) error {
	all := make([]schedule.Stored, n)
	for i := range all {
		all[i] = schedule.Stored{Name: fmt.Sprint("report/", i), When: schedule.Every(time.Hour), Job: largeJob.Template(struct{ Order int }{i})}
	}
	return cmp.Or(b.store.Sync(ctx, "report/", all), b.exec(ctx, "UPDATE bench_stored_schedules SET paused = 1"))
}
