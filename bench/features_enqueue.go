package main

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file lists the ways to enqueue a job. features_bulk.go has those with many unique keys.

var orderJob = job.Define[order](messageType)

type order struct{ Order int }

var enqueueFeatures = []feature{
	{name: "`Enqueue`, one per call", size: 100, settle: enqueueEach(nil), plain: insertEach(""), check: hasRows("bench_jobs", 1)},
	{name: "`Enqueue` in a transaction each", size: 100, settle: concurrently(enqueueInTx), plain: concurrently(insertInTx), check: hasRows("bench_jobs", 1)},
	{name: "`EnqueueMany`", size: 500, settle: enqueueMany(), plain: insertMany, check: hasRows("bench_jobs", 1)},
	{
		name: "`EnqueueMany` with a delay, an expiry, a priority, a key and a header", size: 500, plain: insertMany, check: hasRows("bench_jobs", 1),
		settle: enqueueMany(job.Delay(time.Hour), job.Expires(2*time.Hour), job.Priority(1), job.Key("acme"), job.Header("trace", "a")),
	},
	{name: "`EnqueueMany` in a transaction", size: 500, settle: enqueueManyInTx, plain: insertMany, check: hasRows("bench_jobs", 1)},
	{name: "`Unique`, one per call", size: 100, settle: enqueueEach(job.Unique), plain: insertEach("NOTHING")},
	{name: "`UniqueWhileWaiting`, one per call", size: 100, settle: enqueueEach(job.UniqueWhileWaiting), plain: insertEach("NOTHING")},
	{name: "`UniqueFor`, one per call", size: 100, settle: enqueueEach(withHour(job.UniqueFor)), plain: insertEach("NOTHING")},
	{name: "`UniquePer`, one per call", size: 100, settle: enqueueEach(withHour(job.UniquePer)), plain: insertEach("NOTHING")},
	{name: "`Debounce`, one per call", size: 100, settle: enqueueEach(withHour(job.Debounce)), plain: insertEach("UPDATE SET payload = excluded.payload")},
}

// concurrently returns a task that calls work with each number below n, from as many goroutines as a
// consumer has workers.
func concurrently(work task) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		var next atomic.Int64
		return loop(presetWorkers, func() (bool, error) {
			i := int(next.Add(1)) - 1
			if i >= n {
				return false, nil
			}
			return true, work(ctx, b, i)
		})
	}
}

func withHour(option func(string, time.Duration) job.Option) func(string) job.Option {
	return func(key string) job.Option { return option(key, time.Hour) }
}

// repeatedKey gives each of 50 keys to two calls, and then continues with the next 50.
func repeatedKey(i int) string { return fmt.Sprint(i/100*50 + i%50) }

func enqueueEach(unique func(key string) job.Option) task {
	return concurrently(func(ctx context.Context, b *featureBench, i int) error {
		var options []job.Option
		if unique != nil {
			options = append(options, unique(repeatedKey(i)))
		}
		_, err := orderJob.Enqueue(ctx, b.jobs, order{i}, options...)
		return err
	})
}

func orderRow(key string) string {
	return `('bench', '{"Order":1}', ` + key + ", '" + typeHeader + "')"
}

const intoOrders = "INSERT INTO bench_jobs (queue, payload, unique_key, headers)"

// insertEach inserts one job per statement. onConflict is PostgreSQL's action, or empty for jobs without a key.
func insertEach(onConflict string) task {
	return concurrently(func(ctx context.Context, b *featureBench, i int) error {
		if onConflict == "" {
			return b.exec(ctx, intoOrders+" VALUES "+orderRow("NULL"))
		}
		return b.exec(ctx, intoOrders+" VALUES "+orderRow("'"+repeatedKey(i)+"'")+" "+b.either(onKey+onConflict, "ON DUPLICATE KEY UPDATE payload = VALUES(payload)"))
	})
}

func enqueueInTx(ctx context.Context, b *featureBench, i int) error {
	return b.inTx(ctx, func(_ *sql.Tx, tx engine.Execer) error {
		_, err := orderJob.Enqueue(ctx, b.jobs.PublisherIn(tx), order{i})
		return err
	})
}

func insertInTx(ctx context.Context, b *featureBench, _ int) error { return insertMany(ctx, b, 1) }

func insertMany(ctx context.Context, b *featureBench, n int) error {
	return b.insertPlainly(ctx, n, "INSERT INTO bench_jobs (queue, payload, headers)", `('bench', '{"Order":%d}', '`+typeHeader+"')", "")
}

func orders(n int) []order { return slices.Repeat([]order{{1}}, n) }

func enqueueMany(options ...job.Option) task {
	return func(ctx context.Context, b *featureBench, n int) (err error) {
		b.ids, err = orderJob.EnqueueMany(ctx, b.jobs, orders(n), options...)
		return err
	}
}

func enqueueManyInTx(ctx context.Context, b *featureBench, n int) error {
	return b.inTx(ctx, func(_ *sql.Tx, tx engine.Execer) error {
		_, err := orderJob.EnqueueMany(ctx, b.jobs.PublisherIn(tx), orders(n))
		return err
	})
}
