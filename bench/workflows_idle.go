package main

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file measures how soon a waiting job continues in an idle app, and what waiting jobs cost.

const (
	flowSamples = 15
	// A job waits between one and two flowPause, so that the samples do not fall in step with a poll.
	flowPause   = 150 * time.Millisecond
	idleJobs    = 100_000
	idleParents = 10_000
	idleWindow  = 20 * time.Second
	idleRounds  = 3
)

func flowLatency(ctx context.Context, w *sheet, scale int) error {
	samples := max(2, flowSamples/scale)
	fmt.Fprintf(w, "One job at a time waits for %v to %v in an otherwise idle app. The time runs from the call of `Send`, or from the return "+
		"of the child's handler, until the job continues after its wait. Samples: %d.\n\n", flowPause, 2*flowPause, samples)
	rows := [][]string{{"event", "latency, ms"}}
	for _, c := range []struct {
		name   string
		flow   flow
		notify bool
	}{
		{"a signal from the same process", flow{Signals: 1}, false},
		{"a signal from another database handle, with `Notify`", flow{Signals: 1}, true},
		{"the last child", flow{Children: 1}, false},
	} {
		times, err := wakeTimes(ctx, c.flow, c.notify, samples)
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		w.keep(c.name, "latency, ms", times...)
		rows = append(rows, []string{c.name, spreadText(times, 1)})
	}
	table(w, rows)
	return nil
}

// wakeTimes returns the milliseconds that jobs took to continue after their signal or their child.
func wakeTimes(ctx context.Context, f flow, notify bool, samples int) (times []float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	happened, continued := make(chan time.Time, samples), make(chan time.Time, samples)
	pause := func() {
		wait(ctx, flowPause+rand.N(flowPause))
		happened <- time.Now()
	}
	s := &settleFlows{database: postgresFlowsWith(postgres.Options{Notify: notify}), childRuns: pause, finished: func() { continued <- time.Now() }}
	e, err := s.open(ctx)
	if err != nil {
		return nil, err
	}
	defer e.end()
	db, err := openPostgres()
	if err != nil {
		return nil, err
	}
	defer db.Close()
	sender := s
	if notify {
		other, err := s.database.connect() // this app does not run
		if err != nil {
			return nil, err
		}
		defer other.close()
		sender = &settleFlows{queue: other.queue}
	}
	for range samples {
		id, succeeded, err := e.start(ctx, f)
		if err == nil && f.Signals > 0 {
			if err = waitingFlows(db).reaches(ctx, 1); err == nil {
				pause()
				err = sender.signal(ctx, id, 0)
			}
		}
		if err != nil {
			return nil, err
		}
		select {
		case at := <-continued:
			times = append(times, at.Sub(<-happened).Seconds()*1000)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if err := succeeded(); err != nil {
			return nil, err
		}
	}
	return times, nil
}

// waitingFlows counts the workflows that wait for a signal or a child.
func waitingFlows(db *sql.DB) counter {
	return sqlCount(db, flowTable+" WHERE queue = '"+flowQueue+"' AND snoozes > 0 AND processed_at IS NULL")
}

// reaches waits until the count is at least want. The polls take at most a tenth of the time.
func (count counter) reaches(ctx context.Context, want int) error {
	for {
		began := time.Now()
		if n, err := count(ctx); err != nil || n >= want {
			return err
		}
		wait(ctx, max(2*time.Millisecond, 9*time.Since(began)))
	}
}

// idleLoad is a kind of waiting job.
type idleLoad struct {
	name string
	jobs int
	fill func(ctx context.Context, s *settleFlows, db *sql.DB, n int) error
}

func flowIdleCost(ctx context.Context, w *sheet, scale int) error {
	window, rounds := idleWindow/time.Duration(scale), max(1, idleRounds/scale)
	fmt.Fprintf(w, "One app with %d workers starts on a filled and vacuumed table, and runs for %v while no job is due. The loads alternate "+
		"for %d rounds. The jobs that wait for a signal are copies of one such row. Each parent has one delayed child. The server's CPU "+
		"time is that of all its processes.\n\n", flowWorkers, window, rounds)
	loads := []idleLoad{
		{"nothing", 0, func(context.Context, *settleFlows, *sql.DB, int) error { return nil }},
		{"delayed jobs", max(1, idleJobs/scale), fillDelayed},
		{"for a signal", max(1, idleJobs/scale), fillAwaiting},
		{"for a child", max(1, idleParents/scale), fillParents},
	}
	costs := make([]idleCosts, len(loads))
	for range rounds {
		for i, load := range loads {
			if err := load.measure(ctx, window, &costs[i]); err != nil {
				return fmt.Errorf("%s: %w", load.name, err)
			}
		}
	}
	rows := [][]string{{"waiting", "jobs", "app CPU, ms/s", "server CPU, ms/s", "job table, MB"}}
	for i, load := range loads {
		cost := costs[i]
		w.keep(load.name, "app CPU, ms/s", cost.app...)
		w.keep(load.name, "job table, MB", cost.megabytes)
		serverText := "–"
		if len(cost.server) > 0 {
			w.keep(load.name, "server CPU, ms/s", cost.server...)
			serverText = spreadText(cost.server, 1)
		}
		rows = append(rows, []string{load.name, thousands(float64(load.jobs)), spreadText(cost.app, 1), serverText, fmt.Sprintf("%.1f", cost.megabytes)})
	}
	table(w, rows)
	return nil
}

// idleCosts has a load's milliseconds of CPU time per second in each round.
type idleCosts struct {
	app, server []float64
	megabytes   float64
}

// prepare fills the tables, and stops the app that has done so. A PostgreSQL session that has prepared a statement
// on an empty table replans it for a while once the table is large, and that is a cost of filling, not of waiting.
func (load idleLoad) prepare(ctx context.Context) error {
	db, err := openPostgres()
	if err != nil {
		return err
	}
	defer db.Close()
	s := &settleFlows{database: postgresFlows, childOptions: []job.Option{job.Delay(flowWait)}, leavesTables: true}
	e, err := s.open(ctx)
	if err != nil {
		return err
	}
	err = load.fill(ctx, s, db, load.jobs)
	e.end()
	if err != nil {
		return err
	}
	if _, err := db.ExecContext(ctx, fmt.Sprintf("VACUUM ANALYZE %[1]s, %[1]s_batches, %[1]s_batch_parts, %[1]s_children", flowTable)); err != nil {
		return err
	}
	_, err = db.ExecContext(ctx, "CHECKPOINT") // writing the new rows is no cost of waiting
	return err
}

// measure adds one round to cost.
func (load idleLoad) measure(ctx context.Context, window time.Duration, cost *idleCosts) error {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	if err := load.prepare(ctx); err != nil {
		return err
	}
	db, err := openPostgres()
	if err != nil {
		return err
	}
	defer db.Close()
	s := &settleFlows{database: postgresFlows, reusesTables: true}
	e, err := s.open(ctx)
	if err != nil {
		return err
	}
	defer e.end()
	if err := db.QueryRowContext(ctx, "SELECT pg_total_relation_size('"+flowTable+"') / 1048576.0").Scan(&cost.megabytes); err != nil {
		return err
	}
	wait(ctx, window/4) // polls are more frequent just after a start

	// The server's time is omitted if its processes cannot be read, as in a container.
	server, noServer := postgresProcess(ctx, db)
	serverTime := func() (total time.Duration) {
		if noServer == nil {
			total, noServer = server.cpu()
		}
		return total
	}
	serverBefore, appBefore := serverTime(), cpuTime()
	wait(ctx, window)
	cost.app = append(cost.app, 1000*float64(cpuTime()-appBefore)/float64(window))
	if spent := serverTime() - serverBefore; noServer == nil {
		cost.server = append(cost.server, 1000*float64(spent)/float64(window))
	}
	return ctx.Err()
}

func fillDelayed(ctx context.Context, s *settleFlows, _ *sql.DB, n int) error {
	for part := range slices.Chunk(make([]flow, n), 5000) {
		if _, err := flowJob.EnqueueMany(ctx, s.queue, part, job.Delay(flowWait)); err != nil {
			return err
		}
	}
	return nil
}

// fillAwaiting runs one job to its wait and copies its row, which is much quicker than running them all.
func fillAwaiting(ctx context.Context, s *settleFlows, db *sql.DB, n int) error {
	if _, _, err := s.start(ctx, flow{Signals: 1}); err != nil {
		return err
	}
	if err := waitingFlows(db).reaches(ctx, 1); err != nil {
		return err
	}
	var columns string
	err := db.QueryRowContext(ctx, `SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
		WHERE attrelid = '`+flowTable+`'::regclass AND attnum > 0 AND attname <> 'id' AND attgenerated = ''`).Scan(&columns)
	if err == nil {
		_, err = db.ExecContext(ctx, fmt.Sprintf("INSERT INTO %[1]s (%[2]s) SELECT %[2]s FROM %[1]s, generate_series(2, %[3]d)", flowTable, columns, n))
	}
	if err != nil {
		return err
	}
	return waitingFlows(db).is(n)(ctx)
}

func fillParents(ctx context.Context, s *settleFlows, db *sql.DB, n int) error {
	if _, err := flowJob.EnqueueMany(ctx, s.queue, slices.Repeat([]flow{{Children: 1}}, n)); err != nil {
		return err
	}
	return waitingFlows(db).reaches(ctx, n)
}
