package main

import (
	"context"
	"database/sql"
	"os"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
)

// This file measures an application's own MySQL pool across the simulated network. With one caller or one
// worker, the round trips determine the rate.

func wrappedEnqueuePart() part {
	const plain = "INSERT"
	return headlinePart(networkSet, "mysql-wrap-enqueue", mysqlDatabase.about, comparison{
		name: "MySQL with `Wrap`, enqueue, 1 goroutine", messages: 200, span: 2, base: plain,
		work: "Each call inserts one job and returns its id. Both sides use a pool with the driver's defaults and `interpolateParams`.",
		contestants: []contestant{
			{name: "settle", prepare: enqueue(remoteSink(enqueueOne), 1, 1)},
			{name: plain, role: roleRaw, prepare: enqueue(remoteSink(insertOne), 1, 1)},
		},
	})
}

func wrappedConsumePart() part {
	const plain = "SQL loop"
	prepare := func(consumer tableConsumer) func(context.Context, int) (run, error) {
		return mysqlDatabase.consume(standardTable(), func(ctx context.Context, t *queueTable, n int) error {
			remote, err := wrapRemotely(t)
			if err != nil {
				return err
			}
			defer remote.end()
			return consumer(ctx, remote, n)
		})
	}
	return headlinePart(networkSet, "mysql-wrap-consume", mysqlDatabase.about, comparison{
		name: "MySQL with `Wrap`, 1 worker, rows deleted", messages: 50, span: 3, base: plain,
		work: "The loop leases one row in a transaction and deletes it in autocommit, in five round trips. It sets no isolation level and no idle limit.",
		contestants: []contestant{
			{name: "settle", prepare: prepare(settleTable(settle.Options{Workers: 1}, 0))},
			{name: "`MaxCrashes` as in an app", prepare: prepare(settleTable(settle.Options{Workers: 1, MaxCrashes: 3}, 0))},
			{name: plain, role: roleRaw, prepare: prepare(deleteLoops(1, 1))},
		},
	})
}

// wrapRemotely returns the table t as an application reaches it across the network. settle and
// hand-written SQL share one pool. Ending the result leaves t open.
func wrapRemotely(t *queueTable) (*queueTable, error) {
	config, err := mysqldriver.ParseDSN(os.Getenv(t.variable))
	if err != nil {
		return nil, err
	}
	config.InterpolateParams = true
	line, err := network(config.FormatDSN())
	if err != nil {
		return nil, err
	}
	pool, err := sql.Open("mysql", line.URL())
	if err != nil {
		line.Close()
		return nil, err
	}
	pool.SetMaxOpenConns(mysqlConns)
	pool.SetMaxIdleConns(mysqlConns)
	db, err := mysql.Wrap(pool, mysql.Options{})
	if err != nil {
		pool.Close()
		line.Close()
		return nil, err
	}
	return &queueTable{database: t.database, queue: db.Queue(t.queue.Table()), sql: pool, end: func() {
		db.Close()
		pool.Close()
		line.Close()
	}}, nil
}

// remoteSink returns a sink for an empty table, to which send adds one message across the network.
func remoteSink(send func(context.Context, *queueTable) error) func(context.Context) (sink, error) {
	return func(ctx context.Context) (sink, error) {
		t, err := mysqlDatabase.create(ctx, standardTable(), 0)
		if err != nil {
			return sink{}, err
		}
		remote, err := wrapRemotely(t)
		if err != nil {
			t.end()
			return sink{}, err
		}
		return sink{
			send:  func(ctx context.Context, _ int) error { return send(ctx, remote) },
			count: sqlCount(t.sql, "bench_jobs"),
			end: func() {
				remote.end()
				t.end()
			},
		}, nil
	}
}

func enqueueOne(ctx context.Context, t *queueTable) error {
	_, err := t.queue.(sqlq.Enqueuer).Enqueue(ctx, typedMessages(1)...)
	return err
}

func insertOne(ctx context.Context, t *queueTable) error {
	result, err := t.sql.ExecContext(ctx, "INSERT INTO bench_jobs (queue, headers, payload) VALUES (?, ?, ?)", "bench", typeHeader, payload)
	if err != nil {
		return err
	}
	_, err = result.LastInsertId()
	return err
}
