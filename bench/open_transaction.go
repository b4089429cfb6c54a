package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/figures"
	"github.com/settlemq/settle/sqlq/control"
)

// This file measures a PostgreSQL queue while a long transaction keeps vacuum from removing dead rows.

const (
	openWorkers = 64
	openHandler = time.Millisecond
	openBacklog = 4000
	openBatch   = 200 // messages per publish
	openTenants = 50
	tenantLimit = 4

	// The phases of a run, in seconds.
	openWarmUp = 4
	openWindow = 10 // before the transaction, and at the end
	openFor    = 50 // so that the last window is centered on 45 s
	openLong   = 600

	openFigure = "messages/s, each second"
)

var openMethod = fmt.Sprintf("%d workers run %d ms jobs on PostgreSQL, completed rows are kept, and a publisher keeps %s jobs waiting. "+
	"Then another session opens a transaction that writes, which keeps vacuum from removing dead rows. "+
	"Throughputs are means of at least %d s.", openWorkers, openHandler.Milliseconds(), thousands(openBacklog), openWindow)

// openQueueRun is a queue whose consumer has not started.
type openQueueRun struct {
	publish func(ctx context.Context, n int) error
	consume func(ctx context.Context, handle func()) error    // until ctx ends
	begin   func(ctx context.Context) (end func(), err error) // opens the long transaction
	end     func()

	handlerTime time.Duration
}

// beginWriting returns the begin function of a PostgreSQL queue.
func beginWriting(pool *pgxpool.Pool) func(context.Context) (func(), error) {
	return func(ctx context.Context) (func(), error) {
		tx, err := pool.Begin(ctx)
		if err != nil {
			return nil, err
		}
		end := func() { _ = tx.Rollback(context.WithoutCancel(ctx)) }
		if _, err := tx.Exec(ctx, "CREATE TEMPORARY TABLE bench_open AS SELECT 1"); err != nil {
			end()
			return nil, err
		}
		return end, nil
	}
}

// openTransactionParts returns the headline parts, and the ten-minute run.
func openTransactionParts() (headline []part, long part) {
	row := func(name, set, title string, seconds int, open func(context.Context) (openQueueRun, error)) part {
		return part{name: name, set: set, about: aboutPostgres, extras: []extra{{title, func(ctx context.Context, w *sheet, scale int) error {
			q, err := open(ctx)
			if err != nil {
				return err
			}
			defer q.end()
			q.handlerTime = openHandler
			rates, err := q.run(ctx, seconds, time.Second/time.Duration(scale))
			if err == nil {
				reportOpenTransaction(w, rates)
			}
			return err
		}}}}
	}
	plain := func(ctx context.Context) (openQueueRun, error) { return settleUnderLoad(ctx, false) }
	tenants := func(ctx context.Context) (openQueueRun, error) { return settleUnderLoad(ctx, true) }
	return []part{
		row(openSet+"-settle", openSet, "settle", openFor, plain),
		row(openSet+"-tenants", openSet, fmt.Sprintf("settle, a concurrency limit of %d on each of %d tenants", tenantLimit, openTenants), openFor, tenants),
		row(openSet+"-river", openSet, "River", openFor, riverUnderLoad),
	}, row("long-"+openSet, "", "a transaction that stays open for ten minutes", openLong, plain)
}

// run returns the throughput in each step: openWindow before the transaction, and steps during it.
func (q openQueueRun) run(ctx context.Context, steps int, step time.Duration) (rates []float64, err error) {
	ctx, stop := context.WithCancel(ctx)
	var handled atomic.Int64
	ended := make(chan error, 2)
	background := func(work func() error) {
		err := work()
		if ctx.Err() != nil {
			err = nil
		}
		stop()
		ended <- err
	}
	go background(func() error {
		return q.consume(ctx, func() {
			time.Sleep(q.handlerTime)
			handled.Add(1)
		})
	})
	go background(func() error {
		for published := int64(0); ctx.Err() == nil; {
			if published-handled.Load() >= openBacklog {
				wait(ctx, 2*time.Millisecond)
			} else if err := q.publish(ctx, openBatch); err != nil {
				return err
			} else {
				published += openBatch
			}
		}
		return nil
	})
	defer func() {
		stop()
		err = errors.Join(err, <-ended, <-ended)
	}()
	watch := func(steps int) {
		for range steps {
			began := time.Now()
			before := handled.Load()
			wait(ctx, step)
			rates = append(rates, float64(handled.Load()-before)/time.Since(began).Seconds())
		}
	}
	wait(ctx, openWarmUp*step)
	watch(openWindow)
	endTransaction, err := q.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer endTransaction()
	watch(steps)
	return rates, ctx.Err()
}

// openRates returns the mean throughput before the transaction and at the end.
func openRates(rates []float64) (before, after float64) {
	return mean(rates[:openWindow]), mean(rates[len(rates)-openWindow:])
}

func mean(values []float64) (m float64) {
	for _, v := range values {
		m += v / float64(len(values))
	}
	return m
}

func reportOpenTransaction(w *sheet, rates []float64) {
	w.keep("all", openFigure, rates...)
	fmt.Fprintf(w, "%s\n\n", openMethod)
	before, _ := openRates(rates)
	rows := [][]string{{"open for", "messages/s", "ratio"}, {"before", thousands(before), "1.00"}}
	open := rates[openWindow:]
	length := len(open) / 5
	for from := 0; from < len(open); from += length {
		after := mean(open[from : from+length])
		rows = append(rows, []string{fmt.Sprintf("%d to %d s", from, from+length), thousands(after), fmt.Sprintf("%.2f", after/before)})
	}
	table(w, rows)
}

// openRow returns a row of the headline table.
func openRow(s figures.Series) []string {
	before, after := openRates(s.Values)
	return []string{s.Measurement, thousands(before), thousands(after), "**" + ratioText(after/before) + "**"}
}

func settleUnderLoad(ctx context.Context, tenants bool) (openQueueRun, error) {
	t, err := postgresDatabase.create(ctx, keptTable(), 0)
	if err != nil {
		return openQueueRun{}, err
	}
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	end := t.end
	if tenants {
		l, closeControl, err := newSharedLimit(ctx, control.Limit{By: control.ByHeader("tenant"), Concurrency: tenantLimit})
		if err != nil {
			t.end()
			return openQueueRun{}, err
		}
		rt.Control = l.control
		end = func() {
			closeControl()
			t.end()
		}
		if err := l.set(ctx, tableQueue); err != nil {
			end()
			return openQueueRun{}, err
		}
	}
	return openQueueRun{
		begin: beginWriting(t.pgx), end: end,
		publish: func(ctx context.Context, n int) error {
			msgs := typedMessages(n)
			for i := 0; tenants && i < n; i++ {
				msgs[i].Headers = settle.Headers{"tenant": fmt.Sprint("tenant-", i%openTenants)}
			}
			return t.queue.Publish(ctx, msgs...)
		},
		consume: func(ctx context.Context, handle func()) error {
			rt.Handle(t.queue, func(context.Context, *settle.Delivery) settle.Outcome {
				handle()
				return settle.Ack()
			}, settle.Options{Workers: openWorkers})
			return rt.Run(ctx)
		},
	}, nil
}

func riverUnderLoad(ctx context.Context) (openQueueRun, error) {
	pool, _, driver, err := riverTable(ctx)
	if err != nil {
		return openQueueRun{}, err
	}
	var handle func()
	registry := river.NewWorkers()
	river.AddWorker(registry, river.WorkFunc(func(context.Context, *river.Job[riverArgs]) error {
		handle()
		return nil
	}))
	client, err := river.NewClient(driver, riverConfig(registry, openWorkers))
	if err != nil {
		pool.Close()
		return openQueueRun{}, err
	}
	return openQueueRun{
		begin: beginWriting(pool), end: pool.Close,
		publish: func(ctx context.Context, n int) error { return insertJobs(ctx, client, n) },
		consume: func(ctx context.Context, h func()) error {
			handle = h
			if err := client.Start(context.WithoutCancel(ctx)); err != nil {
				return err
			}
			<-ctx.Done()
			return client.Stop(context.WithoutCancel(ctx))
		},
	}, nil
}
