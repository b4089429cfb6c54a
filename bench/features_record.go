package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// This file lists the features that read, change and delete stored jobs and dead letters.

const (
	deadJobs    = "bench_jobs WHERE queue = 'bench.dead'"
	waitingJobs = "bench_jobs WHERE queue = 'bench' AND processed_at IS NULL"
	setCancel   = "processed_at = {now}, final_state = 'cancelled'"
)

var (
	scheduled = inOrder(fillJobs("retry_after, unique_key", "{later}, CONCAT('', e.i * 1000 + d.i)"), listIDs)
	finished  = inOrder(fillJobs("processed_at, final_state, result", "'2020-01-01', 'succeeded', '1'"), listIDs)
	dead      = fillJobs("queue, attempt, final_state, cause", "'bench.dead', 2, 'dead', 'failed'")
	noJobs    = hasRows("bench_jobs", 0)
)

var recordFeatures = []feature{
	{name: "`Get`", size: 100, shares: "finished", setUp: finished, settle: byID(getJob), plain: byID(selectJob)},
	{name: "`job.Result`", size: 100, shares: "finished", setUp: finished, settle: byID(readResult(job.Result[int])), plain: byID(selectJob)},
	{name: "`job.Wait`, finished jobs", size: 100, shares: "finished", setUp: finished, settle: byID(readResult(job.Wait[int])), plain: byID(selectJob)},
	{name: "`job.Wait` for all jobs of a backlog", size: 100, setUp: inOrder(ready, listIDs), settle: waitForAll, plain: completeAll, check: allCompleted},
	{name: "`GetUnique`", size: 100, shares: "scheduled", setUp: scheduled, settle: concurrently(getUnique), plain: concurrently(selectUnique)},
	{name: "`List`, all pages", size: 1000, shares: "scheduled", setUp: scheduled, settle: listAll, plain: pagesOf(waitingJobs)},
	{name: "`Jobs`, all pages", size: 1000, shares: "scheduled", setUp: scheduled, settle: browseAll(sqlq.JobScheduled), plain: pagesOf(waitingJobs)},
	{name: "`Jobs` by text", size: 1000, shares: "scheduled", setUp: scheduled, settle: findJobs(sqlq.JobFilter{Text: "absent"}), plain: likeAbsent},
	{name: "`Jobs` by argument", size: 1000, shares: "scheduled", setUp: scheduled, settle: findJobs(sqlq.JobFilter{Argument: "Order=absent"}), plain: likeAbsent},
	{name: "`SelectJobs`", size: 1000, shares: "scheduled", setUp: scheduled, settle: selectAll, plain: query("SELECT id FROM " + waitingJobs)},
	{name: "`CountJobs` and `Depth`", size: 1000, setUp: scheduled, settle: countJobs, plain: query("SELECT COUNT(*), MIN(retry_after), COUNT(locked_until) FROM bench_jobs GROUP BY queue")},
	{name: "`Jobs`, all pages of completed jobs", size: 1000, shares: "finished", setUp: finished, settle: browseAll(sqlq.JobCompleted), plain: pagesOf(completed)},
	{name: "`Cancel`", size: 50, setUp: scheduled, settle: byID(cancelJob), plain: byID(updateJob(setCancel)), check: allCompleted},
	{name: "`Reschedule` and `SetPriority`", size: 30, setUp: scheduled, settle: byID(hasten), plain: inOrder(byID(updateJob("retry_after = {now}")), byID(updateJob("priority = 1")))},
	{name: "`JobRunNow`", size: 200, setUp: scheduled, settle: changeAll(sqlq.JobRunNow), plain: statement("UPDATE bench_jobs SET retry_after = {now}")},
	{name: "`JobSetPriority`", size: 200, setUp: scheduled, settle: changeAll(sqlq.JobSetPriority), plain: statement("UPDATE bench_jobs SET priority = 1")},
	{name: "`JobCancel`", size: 200, setUp: scheduled, settle: changeAll(sqlq.JobCancel), plain: statement("UPDATE bench_jobs SET " + setCancel), check: allCompleted},
	{
		name: "`JobRunAgain`", size: 200, setUp: finished, settle: changeAll(sqlq.JobRunAgain), check: hasRows("bench_jobs", 2),
		plain: statement("INSERT INTO bench_jobs (queue, payload, headers) SELECT queue, payload, headers FROM bench_jobs"),
	},
	{name: "`JobDelete`", size: 200, setUp: scheduled, settle: changeAll(sqlq.JobDelete), plain: deleteAll, check: noJobs},
	{name: "`DeleteJobs`", size: 200, setUp: finished, settle: deleteByType, plain: deleteAll, check: noJobs},
	{name: "retention of completed jobs", size: 500, setUp: finished, settle: purgeJobs, plain: deleteAll, check: noJobs},
	{name: "`deadletter.List`, all pages", size: 1000, shares: "dead", setUp: dead, settle: pageDead, plain: pagesOf(deadJobs)},
	{name: "`deadletter.Redrive`", size: 200, setUp: dead, settle: changeDead(deadletter.Redrive), plain: redriveAll, check: hasRows(waitingJobs, 1)},
	{name: "`deadletter.Redrive` to five queues", size: 200, setUp: deadOfFive, settle: changeDead(deadletter.Redrive), plain: redriveAll, check: hasRows(deadJobs, 0)},
	{name: "`deadletter.Redrive` from a table", size: 200, setUp: inOrder(ready, moveToDeadTable), settle: redriveTable, plain: moveBack, check: hasRows(waitingJobs, 1)},
	{name: "`deadletter.Delete`", size: 200, setUp: dead, settle: changeDead(deadletter.Delete), plain: deleteAll, check: noJobs},
}

var (
	deleteAll  = statement("DELETE FROM bench_jobs WHERE id > 0")
	redriveAll = statement("UPDATE bench_jobs SET queue = 'bench', attempt = 1, retry_after = {now}")
)

// counted returns err, or an error if a call has dealt with another number than n.
func counted[N int | int64](got N, n int, err error) error {
	if err == nil && int(got) != n {
		return fmt.Errorf("the call covered %d of %d", got, n)
	}
	return err
}

func listIDs(ctx context.Context, b *featureBench, _ int) (err error) {
	b.ids, err = readIDs(b.sql.QueryContext(ctx, "SELECT id, 0, 0 FROM bench_jobs ORDER BY id"))
	return err
}

// byID returns a task with one call for each job of the set-up.
func byID(each jobWork) task {
	return concurrently(func(ctx context.Context, b *featureBench, i int) error { return each(ctx, b, b.ids[i]) })
}

func getJob(ctx context.Context, b *featureBench, id string) error {
	_, err := b.jobs.Get(ctx, id)
	return err
}

func selectJob(ctx context.Context, b *featureBench, id string) error {
	return query("SELECT t.* FROM bench_jobs AS t WHERE id = "+id)(ctx, b, 1)
}

func readResult(read func(context.Context, sqlq.Queue, string) (int, error)) jobWork {
	return func(ctx context.Context, b *featureBench, id string) error {
		_, err := read(ctx, b.queue, id)
		return err
	}
}

// waitForAll handles the jobs while one goroutine waits for each.
func waitForAll(ctx context.Context, b *featureBench, n int) error {
	results := make(chan error, n)
	for _, id := range b.ids {
		go func() {
			_, err := job.Wait[struct{}](ctx, b.queue, id)
			results <- err
		}()
	}
	err := work(nil)(ctx, b, n)
	for i := 0; i < n && err == nil; i++ {
		err = <-results
	}
	return err
}

func getUnique(ctx context.Context, b *featureBench, i int) error {
	_, err := b.jobs.GetUnique(ctx, fmt.Sprint(i))
	return err
}

func selectUnique(ctx context.Context, b *featureBench, i int) error {
	return query(fmt.Sprintf("SELECT t.* FROM bench_jobs AS t WHERE queue = 'bench' AND unique_key = '%d'", i))(ctx, b, 1)
}

// allPages reads pages until there is no next one, and checks that they have n entries.
func allPages[T any](n int, read func(after string) (page []T, next string, err error)) error {
	for got, after := 0, ""; ; {
		page, next, err := read(after)
		if got, after = got+len(page), next; err != nil || next == "" {
			return counted(got, n, err)
		}
	}
}

// pagesOf returns a task that reads pages of 100 rows by id. from ends in a WHERE clause.
func pagesOf(from string) task { return pagesBy("id", "0", from) }

func pagesBy(column, start, from string) task {
	return func(ctx context.Context, b *featureBench, _ int) (err error) {
		for n, after := 100, start; n == 100 && err == nil; {
			n, after, err = b.readPlainly(ctx, fmt.Sprintf("SELECT %s AS position, t.* FROM (SELECT * FROM %s AND %[1]s > '%[3]s' ORDER BY %[1]s LIMIT 100) AS t ORDER BY 1", column, from, after))
		}
		return err
	}
}

func listAll(ctx context.Context, b *featureBench, n int) error {
	return allPages(n, func(after string) ([]sqlq.Info, string, error) {
		return b.jobs.List(ctx, sqlq.ListQuery{State: sqlq.StateDelayed, After: after, Limit: 100})
	})
}

func browseAll(state sqlq.JobState) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		return allPages(n, func(after string) ([]sqlq.Job, string, error) {
			page, err := b.jobs.Jobs(ctx, sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: state}, After: after, Limit: 100})
			return page.Jobs, page.Next, err
		})
	}
}

// findJobs returns a task that searches all scheduled jobs, and finds none.
func findJobs(f sqlq.JobFilter) task {
	f.State = sqlq.JobScheduled
	return func(ctx context.Context, b *featureBench, _ int) error {
		return allPages(0, func(after string) ([]sqlq.Job, string, error) {
			page, err := b.jobs.Jobs(ctx, sqlq.JobQuery{JobFilter: f, After: after})
			return page.Jobs, page.Next, err
		})
	}
}

var likeAbsent = query("SELECT id FROM " + waitingJobs + " AND payload LIKE '%absent%'")

func selectAll(ctx context.Context, b *featureBench, n int) error {
	ids, err := b.jobs.SelectJobs(ctx, sqlq.JobFilter{State: sqlq.JobScheduled})
	return counted(len(ids), n, err)
}

func countJobs(ctx context.Context, b *featureBench, _ int) error {
	_, err := b.jobs.CountJobs(ctx, "bench.dead")
	_, depthErr := b.jobs.Depth(ctx, "bench.dead")
	return cmp.Or(err, depthErr)
}

func cancelJob(ctx context.Context, b *featureBench, id string) error { return b.jobs.Cancel(ctx, id) }

func hasten(ctx context.Context, b *featureBench, id string) error {
	return cmp.Or(b.jobs.Reschedule(ctx, id, 0), b.jobs.SetPriority(ctx, id, 1))
}

func updateJob(set string) jobWork {
	return func(ctx context.Context, b *featureBench, id string) error {
		return b.exec(ctx, "UPDATE bench_jobs SET "+b.expand(set)+" WHERE id = "+id)
	}
}

func changeAll(action sqlq.JobAction) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		result, err := b.jobs.ChangeJobs(ctx, b.ids, sqlq.JobChange{Action: action, Priority: 1})
		return counted(result.Done, n, err)
	}
}

func deleteByType(ctx context.Context, b *featureBench, n int) error {
	result, err := b.jobs.DeleteJobs(ctx, sqlq.JobFilter{Type: messageType})
	return counted(result.Done, n, err)
}

func purgeJobs(ctx context.Context, b *featureBench, n int) error {
	deleted, err := b.jobs.Purge(ctx, time.Hour)
	return counted(deleted, n, err)
}

// deadLetters returns the dead-letter queue of the table or of the broker's queue.
func (b *featureBench) deadLetters() deadletter.Queue {
	if b.broker != nil {
		return b.broker.source.DeadLetters(b.broker.source.DefaultDeadLetter())
	}
	return b.jobs.DeadLetters("bench.dead")
}

func pageDead(ctx context.Context, b *featureBench, n int) error {
	q := b.deadLetters()
	return allPages(n, func(after string) ([]*deadletter.Letter, string, error) {
		return deadletter.List(ctx, q, deadletter.Query{After: after, Limit: 100})
	})
}

func changeDead(change func(context.Context, deadletter.Queue, deadletter.Filter, deadletter.Options) (deadletter.Result, error)) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		result, err := change(ctx, b.deadLetters(), deadletter.Filter{}, deadletter.Options{})
		return counted(result.Done, n, err)
	}
}

// deadOfFive fills one dead-letter queue from five queues in turn.
func deadOfFive(ctx context.Context, b *featureBench, n int) error {
	origin := b.either("jsonb_build_object", "JSON_OBJECT") + "('x-settle-dead-from', CONCAT('queue', id % 5))"
	return inOrder(dead, statement("UPDATE bench_jobs SET headers = "+origin))(ctx, b, n)
}

func moveToDeadTable(ctx context.Context, b *featureBench, _ int) error {
	t := jobsTable()
	t.Name += "_dead"
	b.cleanUps = append(b.cleanUps, func() { _, _ = b.sql.Exec("DROP TABLE IF EXISTS " + t.Name) })
	return cmp.Or(b.db.queue(t).CreateTable(ctx),
		b.execInTx(ctx, "UPDATE bench_jobs SET attempt = 2", "INSERT INTO bench_jobs_dead SELECT * FROM bench_jobs", "DELETE FROM bench_jobs"))
}

func redriveTable(ctx context.Context, b *featureBench, n int) error {
	result, err := deadletter.Redrive(ctx, b.jobs.DeadLetters("table:bench_jobs_dead"), deadletter.Filter{}, deadletter.Options{})
	return counted(result.Done, n, err)
}

func moveBack(ctx context.Context, b *featureBench, _ int) error {
	return b.execInTx(ctx, "INSERT INTO bench_jobs SELECT * FROM bench_jobs_dead", "DELETE FROM bench_jobs_dead")
}
