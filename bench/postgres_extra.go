package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

// forms are the claim forms by name, with options tuned for throughput.
var forms = []struct {
	name  string
	form  sqlq.Form
	quick settle.Options
}{
	{"lease", sqlq.Lease{}, settle.Options{Workers: 500}},
	{"row lock", sqlq.RowLock{}, settle.Options{Workers: 8, BatchSize: 100}},
	{"advisory lock", sqlq.AdvisoryLock{Key: "jobs-{id}"}, settle.Options{Workers: 8, BatchSize: 60}},
}

func postgresDepths(ctx context.Context, w *sheet, scale int) error {
	fmt.Fprintf(w, "Time per message for 8 workers to consume %d messages at the head of a queue, after a warm-up of %d. Rounds: 5.\n\n", atHead-warmUp, warmUp)
	for _, f := range forms {
		fmt.Fprintf(w, "Form: %s.\n\n", f.name)
		if err := postgresDepth(ctx, w, f.name, f.form, f.quick, scale); err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}
	return nil
}

// atHead is the number of messages that one measurement consumes from the head of a queue. The first
// of them are a warm-up, because a session starts by scanning all rows.
const (
	atHead = 4000
	warmUp = 1000
)

// steadily returns the time per message after a session has warmed up.
func steadily(ctx context.Context, queue settle.Source) (time.Duration, error) {
	var handled atomic.Int64
	var began atomic.Int64
	err := handlerRun(atHead, queue, func(context.Context, *settle.Delivery) settle.Outcome {
		if handled.Add(1) == warmUp {
			began.Store(time.Now().UnixNano())
		}
		return settle.Ack()
	}, settle.Options{Workers: 8}, nil).do(ctx)
	return time.Since(time.Unix(0, began.Load())) / (atHead - warmUp), err
}

// postgresDepth measures claims at the head of queues of several depths, also behind dead rows that
// an old snapshot keeps from being vacuumed.
func postgresDepth(ctx context.Context, w *sheet, name string, form sqlq.Form, quick settle.Options, scale int) error {
	db, queue, pool, _, err := postgresQueue(ctx, 0, form)
	if err != nil {
		return err
	}
	defer pool.Close()
	defer db.Close()
	rows := [][]string{{"waiting rows", "time/message", "ratio to first row"}}
	var first time.Duration
	measure := func(what string, times int, refill bool) error {
		var all []time.Duration
		for range times {
			took, err := steadily(ctx, queue)
			if err != nil {
				return err
			}
			all = append(all, took)
			if !refill {
				continue
			}
			if err := insertRows(ctx, pool, atHead); err != nil {
				return err
			}
		}
		w.keepTimes(name+", "+what, "a message", all...)
		took := medianOf(all)
		if first == 0 {
			first = took
		}
		rows = append(rows, []string{what, took.String(), fmt.Sprintf("%.2f", float64(took)/float64(first))})
		return nil
	}
	waiting := 0
	for _, depth := range []int{1_000, 10_000, 100_000, 1_000_000} {
		depth /= scale
		if err := insertRows(ctx, pool, depth+atHead-waiting); err != nil {
			return err
		}
		waiting = depth + atHead
		if _, err := pool.Exec(ctx, "VACUUM ANALYZE bench_jobs"); err != nil {
			return err
		}
		if err := measure(fmt.Sprint(depth), 5, true); err != nil {
			return err
		}
	}
	dead := 150_000 / scale
	pin, err := pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	if err != nil {
		return err
	}
	defer pin.Rollback(ctx)
	if _, err := pin.Exec(ctx, "SELECT count(*) FROM (SELECT FROM bench_jobs LIMIT 1) AS one"); err != nil {
		return err
	}
	before := waiting
	if err := runtimeRun(dead, queue, quick, nil).do(ctx); err != nil {
		return err
	}
	if err := measure(fmt.Sprintf("%d, behind %d dead tuples pinned by an old snapshot", before-dead, dead), 5, false); err != nil {
		return err
	}
	plain, err := plainClaim(ctx, pool)
	if err != nil {
		return err
	}
	if err := pin.Rollback(ctx); err != nil {
		return err
	}
	table(w, rows)
	left, err := queue.Len(ctx)
	if err != nil {
		return err
	}
	if err := runtimeRun(left, queue, quick, nil).do(ctx); err != nil {
		return err
	}
	rest, err := queue.Len(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintf(w, "Behind the dead tuples, one hand-written claim without a lower bound takes %v. Rows left after draining the queue: %d.\n\n", plain.Round(100*time.Microsecond), rest)
	return nil
}

func insertRows(ctx context.Context, pool *pgxpool.Pool, n int) error {
	_, err := pool.Exec(ctx, "INSERT INTO bench_jobs (queue, payload) SELECT 'bench', $1 FROM generate_series(1, $2::bigint)", payload, n)
	return err
}

// plainClaim returns the time of a claim that scans the index from its start.
func plainClaim(ctx context.Context, pool *pgxpool.Pool) (time.Duration, error) {
	var all []time.Duration
	for range 20 {
		start := time.Now()
		tx, err := pool.Begin(ctx)
		if err != nil {
			return 0, err
		}
		_, err = lockRows(ctx, tx, 1)
		took := time.Since(start)
		rollbackErr := tx.Rollback(ctx)
		if err == nil {
			err = rollbackErr
		}
		if err != nil {
			return 0, err
		}
		all = append(all, took)
	}
	return medianOf(all), nil
}

// postgresTrips counts the statements and round trips per message.
func postgresTrips(ctx context.Context, w *sheet, _ int) error {
	const messages = 2000
	fmt.Fprintf(w, "The traffic of one process for %d messages, counted on the wire. BEGIN and COMMIT count as statements.\n\n", messages)
	rows := [][]string{{"form", "workers", "statements/message", "round trips/message"}}
	for _, f := range forms {
		for _, o := range []settle.Options{{Workers: 8}, f.quick} {
			err := throughWire(ctx, messages, f.form, func(queue *postgres.Queue, on *wire) error {
				if err := runtimeRun(messages, queue, o, nil).do(ctx); err != nil {
					return err
				}
				workers := fmt.Sprint(o.Workers)
				if o.BatchSize > 0 {
					workers += fmt.Sprintf(", batches of %d", o.BatchSize)
				}
				statements := float64(on.statements.Load()) / messages
				trips := float64(on.trips.Load()) / messages
				w.keep(f.name+", "+workers, "statements a message", statements)
				w.keep(f.name+", "+workers, "round trips a message", trips)
				rows = append(rows, []string{f.name, workers, fmt.Sprintf("%.2f", statements), fmt.Sprintf("%.2f", trips)})
				return nil
			})
			if err != nil {
				return err
			}
		}
	}
	table(w, rows)
	return nil
}

// throughWire fills a queue and calls use with it, through a proxy that counts statements and round
// trips.
func throughWire(ctx context.Context, messages int, form sqlq.Form, use func(*postgres.Queue, *wire) error) error {
	db, _, pool, _, err := postgresQueue(ctx, messages, form)
	if err != nil {
		return err
	}
	db.Close()
	pool.Close()
	on, dsn, err := newWire(os.Getenv("SETTLE_POSTGRES_DSN"))
	if err != nil {
		return err
	}
	defer on.close()
	db, queue, err := openQueue(form, dsn)
	if err != nil {
		return err
	}
	defer db.Close()
	return use(queue, on)
}

// postgresIdle measures the cost of an empty queue.
func postgresIdle(ctx context.Context, w *sheet, _ int) error {
	const span = 10 * time.Second
	fmt.Fprintf(w, "Statements per second for one empty queue with 8 workers and default settings, over %v.\n\n", span)
	rows := [][]string{{"form", "statements/s"}}
	for _, f := range forms {
		err := throughWire(ctx, 0, f.form, func(queue *postgres.Queue, on *wire) error {
			return idleRun(ctx, queue, func() {
				before := on.statements.Load()
				wait(ctx, span)
				rate := float64(on.statements.Load()-before) / span.Seconds()
				w.keep(f.name, "statements a second", rate)
				rows = append(rows, []string{f.name, fmt.Sprintf("%.1f", rate)})
			})
		})
		if err != nil {
			return err
		}
	}
	table(w, rows)
	return nil
}

// idleRun calls measure while a runtime is idle.
func idleRun(ctx context.Context, queue settle.Source, measure func()) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Workers: 8})
	ended := make(chan error, 1)
	go func() { ended <- rt.Run(ctx) }()
	wait(ctx, 2*time.Second) // let the runtime finish starting
	measure()
	cancel()
	return <-ended
}

// wait sleeps for d, or until ctx is done.
func wait(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// postgresWakeUp measures how long a row waits for an idle consumer in another process: without
// NOTIFY, with it, and after the row's delay.
func postgresWakeUp(ctx context.Context, w *sheet, _ int) error {
	fmt.Fprintf(w, "An idle lease queue with 8 workers. The publisher has a separate DB, as in another process. A delay is not counted.\n\n")
	rows := [][]string{{"message", "settings", "p50 (p95)"}}
	for _, c := range []struct {
		name   string
		notify bool
		delay  time.Duration
		times  int
	}{{"due immediately", false, 0, 20}, {"due immediately", true, 0, 200}, {"delayed by 300 ms", false, 300 * time.Millisecond, 20}, {"delayed by 300 ms", true, 300 * time.Millisecond, 50}} {
		all, err := wakeUps(ctx, c.notify, c.delay, c.times)
		if err != nil {
			return err
		}
		slices.Sort(all)
		settings := "polling, the default"
		if c.notify {
			settings = "Notify"
		}
		w.keepTimes(c.name+", "+settings, "median", all[len(all)/2])
		rows = append(rows, []string{c.name, settings, fmt.Sprintf("%v (%v)", all[len(all)/2].Round(100*time.Microsecond), all[len(all)*95/100].Round(100*time.Microsecond))})
	}
	table(w, rows)
	return nil
}

func wakeUps(ctx context.Context, notify bool, delay time.Duration, times int) ([]time.Duration, error) {
	db, _, pool, _, err := postgresQueue(ctx, 0, sqlq.Lease{})
	if err != nil {
		return nil, err
	}
	pool.Close()
	db.Close()
	dsn, err := postgresDSN()
	if err != nil {
		return nil, err
	}
	open := func() (*postgres.DB, error) { return postgres.Open(dsn, postgres.Options{Notify: notify}) }
	consumer, err := open()
	if err != nil {
		return nil, err
	}
	defer consumer.Close()
	publisher, err := open()
	if err != nil {
		return nil, err
	}
	defer publisher.Close()
	table := sqlq.Standard("bench_jobs", "bench")
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	handled := make(chan time.Time, 1)
	ended := make(chan error, 1)
	rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(consumer.Queue(table), func(context.Context, *settle.Delivery) settle.Outcome {
		handled <- time.Now()
		return settle.Ack()
	}, settle.Options{Workers: 8})
	go func() { ended <- rt.Run(running) }()
	to := publisher.Queue(table)
	var all []time.Duration
	for i := range times + 1 {
		wait(ctx, 100*time.Millisecond) // let the queue become idle
		before := time.Now()
		if err := to.Publish(ctx, settle.Message{Body: payload, Delay: delay}); err != nil {
			return nil, err
		}
		select {
		case at := <-handled:
			if i > 0 { // the first includes the start
				all = append(all, at.Sub(before)-delay)
			}
		case err := <-ended:
			return nil, err
		}
	}
	cancel()
	return all, <-ended
}
