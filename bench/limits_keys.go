package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file measures how quickly processes pass the permits of many keys to each other.

const (
	limitedKeys = 50
	keyWorkers  = 12 // in all processes together
	keyHandler  = 20 * time.Millisecond
)

func limitedKeysPart() part {
	team := func(name string, role role, processes int) contestant {
		return contestant{name: name, role: role, prepare: limited(control.Limit{By: control.ByKey, Concurrency: 1},
			func(l *sharedLimit) func(context.Context, int) (run, error) {
				return func(ctx context.Context, n int) (run, error) { return keysRun(ctx, l, processes, n) }
			})}
	}
	return headlinePart(limitsSet, "keys", aboutPostgres, comparison{
		name: fmt.Sprintf("PostgreSQL, %d keys with a limit of 1", limitedKeys), messages: 600, span: 4, base: "one process",
		work:        fmt.Sprintf("%d workers in all run %d ms handlers. The messages cycle through the keys.", keyWorkers, keyHandler.Milliseconds()),
		contestants: []contestant{team("three processes", roleSettle, 3), team("one process", roleRaw, 1)},
	})
}

// keyCrew is one of several processes that share keyWorkers.
func keyCrew(processes int) crew {
	return crew{
		name: fmt.Sprint("settle with limited keys, one of ", processes),
		work: func(ctx context.Context, dsn string, count *childCounts) (func() error, error) {
			db, err := postgres.Open(dsn, postgres.Options{MaxConns: postgresConns})
			if err != nil {
				return nil, err
			}
			rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler), Control: control.New(db, control.Options{Table: controlTable})}
			rt.Handle(db.Queue(standardTable()), func(context.Context, *settle.Delivery) settle.Outcome {
				count.handle()
				time.Sleep(keyHandler)
				return settle.Ack()
			}, settle.Options{Workers: keyWorkers / processes})
			return func() error { return errors.Join(rt.Run(ctx), db.Close()) }, db.Pool().Ping(ctx)
		},
	}
}

// keysRun fills a table and starts the processes, whose handlers wait until the run begins.
func keysRun(ctx context.Context, l *sharedLimit, processes, n int) (r run, err error) {
	t, err := postgresDatabase.create(ctx, standardTable(), 0)
	if err != nil {
		return r, err
	}
	var children []*child
	r.end = func() {
		for _, one := range children {
			_, _ = one.finish() // the check shows whether they did the work
		}
		t.end()
	}
	defer func() {
		if err != nil {
			r.end()
		}
	}()
	msgs := typedMessages(max(n, limitedKeys))
	for i := range msgs {
		msgs[i].Key = fmt.Sprint("key-", i%limitedKeys)
	}
	if err := errors.Join(t.queue.Publish(ctx, msgs...), t.refresh(ctx, true), l.set(ctx, tableQueue)); err != nil {
		return r, err
	}
	for range processes {
		one, err := keyCrew(processes).start(ctx, t.pgx.Config().ConnString())
		if err != nil {
			return r, err
		}
		children = append(children, one)
		if err := one.hears("ready"); err != nil {
			return r, err
		}
	}
	r.check = sqlCount(t.sql, "bench_jobs").is(0)
	r.do = func(ctx context.Context) (err error) {
		for i := 0; i < len(children) && err == nil; i++ {
			_, err = io.WriteString(children[i].in, "go\n")
		}
		for busy := true; busy && err == nil; {
			wait(ctx, 20*time.Millisecond)
			err = t.pgx.QueryRow(ctx, "SELECT EXISTS (SELECT 1 FROM bench_jobs)").Scan(&busy)
		}
		return err
	}
	return r, nil
}
