package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
)

// This file measures an ordinary load: a nearly empty queue that many processes consume across a
// network. It measures the cost and the delay of a job, because the throughput is given.

const (
	ordinaryHandler = 20 * time.Millisecond
	ordinaryWarmUp  = 3 * time.Second
	ordinaryFor     = 10 * time.Second
	// steadyWarmUp outlasts the connections that only the start has used.
	steadyWarmUp = 42 * time.Second
)

// The libraries that run an ordinary load.
const (
	settleLibrary  = "settle"
	pollingLibrary = "settle without Notify"
	riverLibrary   = "River"
)

func isRiver(library string) bool { return library == riverLibrary }

// ordinaryLoad is one variant of the load.
type ordinaryLoad struct {
	name      string
	variant   string // optional: what the title adds
	database  database
	processes int     // that run jobs
	rate      float64 // jobs per second, in all queues together
	queues    int     // each process has presetWorkers for each
	inTx      bool    // these processes also enqueue, in transactions
	limit     float64 // optional: a shared rate limit
	steady    bool    // it uses steadyWarmUp
	instant   bool    // its jobs take no time
	libraries []string

	// Only the fleet and the slow database set the fields below.
	service   bool          // it is the whole service of docs/production.md
	connLimit int           // optional: the most connections of all processes
	compute   time.Duration // optional: what a job needs of its process's simulated core
	slow      bool          // its database becomes slow
}

func ordinaryLoads() []ordinaryLoad {
	pg := postgresDatabase
	alone := []string{settleLibrary}
	both := []string{settleLibrary, riverLibrary}
	all := []string{settleLibrary, pollingLibrary, riverLibrary}
	return []ordinaryLoad{
		{name: "postgres-2", database: pg, processes: 2, rate: 100, queues: 1, libraries: both},
		{name: "postgres-20", database: pg, processes: 20, rate: 100, queues: 1, libraries: all, steady: true},
		{name: "limit", database: pg, processes: 20, rate: 100, queues: 1, libraries: alone, limit: 10_000, variant: "shared limit of 10,000/s"},
		{name: "quiet", database: pg, processes: 20, rate: 5, queues: 1, libraries: both},
		{name: "busy", database: pg, processes: 20, rate: 1000, queues: 1, libraries: both},
		{name: "tx", database: pg, processes: 20, rate: 100, queues: 1, libraries: both, inTx: true, variant: "`In(tx)` from every process"},
		{name: "queues", database: pg, processes: 20, rate: 100, queues: 10, libraries: both, steady: true, variant: "ten queues"},
		{name: "mysql-2", database: mysqlDatabase, processes: 2, rate: 100, queues: 1, libraries: alone},
		{name: "mysql-20", database: mysqlDatabase, processes: 20, rate: 100, queues: 1, libraries: alone},
		{name: "mysql-busy", database: mysqlDatabase, processes: 1, rate: 1200, queues: 1, libraries: alone, instant: true, variant: "empty handlers"},
	}
}

func ordinaryParts() (all []part) {
	for _, l := range ordinaryLoads() {
		all = append(all, part{name: ordinarySet + "-" + l.name, set: ordinarySet, about: l.database.about, extras: []extra{{l.title(), l.measure}}})
	}
	return all
}

func (l ordinaryLoad) title() string {
	title := fmt.Sprintf("%s, %s jobs/s, %d processes", l.database.title, thousands(l.rate), l.processes)
	if l.processes == 1 {
		title = strings.TrimSuffix(title, "es")
	}
	if l.variant != "" {
		title += ", " + l.variant
	}
	return title
}

// The figures of a run.
const (
	figureRate        = "Jobs/s"
	figureCPU         = "Server CPU per job, ms"
	figureTrips       = "Round trips per job"
	figureConnections = "Connections"
	figureP50         = "Wait p50, ms"
	figureP99         = "Wait p99, ms"
)

var ordinaryHeader = []string{"Load", "Library", figureRate, figureCPU, figureTrips, figureConnections, figureP50, figureP99}

// ordinaryRows returns a table row for each library of one load.
func ordinaryRows(series []figures.Series) [][]string { return libraryRows(ordinaryHeader, series) }

// libraryRows returns a row for each library. The header has the measurement, the library and the figures.
func libraryRows(header []string, series []figures.Series) (rows [][]string) {
	for i, s := range series {
		if i == 0 || s.Row != series[i-1].Row {
			rows = append(rows, make([]string, len(header)))
		}
		row := rows[len(rows)-1]
		if i == 0 {
			row[0] = s.Measurement
		}
		row[1] = s.Row
		row[slices.Index(header, s.Figure)] = figureText(s)
	}
	return rows
}

func figureText(s figures.Series) string {
	if slices.Contains([]string{figureAttemptCPU, figureFairRatio, figureOfPlain, figureKeptMiddle, figureKeptEnd}, s.Figure) {
		return fmt.Sprintf("%.2f", median(s.Values))
	}
	if s.Figure == figureCPU || s.Figure == figureTrips || s.Figure == figureFinished || s.Figure == figureSeconds {
		return fmt.Sprintf("%.1f", median(s.Values))
	}
	return thousands(median(s.Values))
}

func (l ordinaryLoad) measure(ctx context.Context, w *sheet, scale int) error {
	for _, library := range w.selected(l.libraries) {
		if err := l.run(ctx, w, library, time.Duration(scale)); err != nil {
			return fmt.Errorf("%s: %w", library, err)
		}
	}
	table(w, append([][]string{ordinaryHeader}, ordinaryRows(w.series)...))
	return nil
}

// run measures one library. Only the processes of the fleet connect through the proxy.
func (l ordinaryLoad) run(ctx context.Context, w *sheet, library string, scale time.Duration) (err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	t, err := l.database.create(ctx, jobsTable(), 0)
	if err != nil {
		return err
	}
	defer t.end()
	prepare := l.prepareSettle
	if isRiver(library) {
		prepare = prepareRiver
	}
	completed, err := prepare(ctx, t)
	if err != nil {
		return err
	}
	server := t.server(ctx)
	f, err := newFleet(os.Getenv(t.variable))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.stop()) }()

	if err := f.add(ctx, l.replicas(library)); err != nil {
		return err
	}
	if err := f.prime(ctx, l.queues); err != nil {
		return err
	}
	var connections int
	var offerErr error
	var offering sync.WaitGroup
	measuring, endLoad := context.WithCancel(ctx)
	warmUp := ordinaryWarmUp / scale
	if l.steady {
		warmUp = steadyWarmUp / scale
	}
	offering.Go(func() { connections, offerErr = l.offer(measuring, f, warmUp) })
	wait(ctx, warmUp)
	before, beforeErr := readMeters(f, server)
	wait(ctx, ordinaryFor/scale)
	after, afterErr := readMeters(f, server)
	endLoad()
	offering.Wait()
	if err := errors.Join(offerErr, beforeErr, afterErr); err != nil {
		return err
	}
	events, err := f.await(ctx)
	if err != nil {
		return err
	}

	started, waits := jobsBetween(events.jobs, before.at, after.at)
	if started == 0 || len(waits) == 0 {
		return errors.New("no job started during the run; lower -scale")
	}
	w.keep(library, figureRate, started/after.at.Sub(before.at).Seconds())
	if server != "" {
		w.keep(library, figureCPU, 1000*(after.cpu-before.cpu).Seconds()/started)
	}
	w.keep(library, figureTrips, float64(after.trips-before.trips)/started)
	w.keep(library, figureConnections, float64(connections))
	w.keep(library, figureP50, 1000*waits[len(waits)/2].Seconds())
	w.keep(library, figureP99, 1000*waits[len(waits)*99/100].Seconds())
	return completed.is(len(events.jobs))(ctx)
}

// offer enqueues jobs until ctx ends, at random times that are the same for each library. It does not wait
// for the enqueues, so a slow library gets the same load. Only ready replicas get jobs. It returns the most
// connections that were open after the warm-up.
func (l ordinaryLoad) offer(ctx context.Context, f *fleet, warmUp time.Duration) (connections int, err error) {
	random := rand.New(rand.NewPCG(0, 0))
	next := time.Now()
	warm := next.Add(warmUp)
	for ctx.Err() == nil {
		publisher := random.Int()
		queue := random.IntN(l.queues)
		if ready := f.reported().publishers; len(ready) > 0 {
			if err := f.enqueue(ready[publisher%len(ready)], queue); err != nil {
				return 0, err
			}
		}
		if next.After(warm) {
			connections = max(connections, f.line.Connections())
		}
		next = next.Add(time.Duration(random.ExpFloat64() / l.rate * float64(time.Second)))
		wait(ctx, time.Until(next))
	}
	return connections, nil
}

// server returns the server's process, or "" if it cannot be read.
func (t *queueTable) server(ctx context.Context) serverProcess {
	server, err := t.process(ctx, t.sql)
	if err != nil {
		log.Printf("server CPU is not measured: %v; run the server on this Linux machine, outside a container", err)
	}
	return server
}

// meters holds the cumulative cost of a run.
type meters struct {
	at    time.Time
	trips int64
	cpu   time.Duration // zero if the server's process is unknown
}

func readMeters(f *fleet, server serverProcess) (m meters, err error) {
	if server != "" {
		m.cpu, err = server.cpu()
	}
	m.at = time.Now()
	m.trips = f.line.RoundTrips()
	return m, err
}

// jobsBetween returns the number of jobs that started in a period, and the sorted waits of those that
// were enqueued in it, however late they started.
func jobsBetween(jobs []jobTimes, from, to time.Time) (started float64, waits []time.Duration) {
	for _, j := range jobs {
		if j.started.After(from) && j.started.Before(to) {
			started++
		}
		if j.enqueued.After(from) && j.enqueued.Before(to) {
			waits = append(waits, j.started.Sub(j.enqueued))
		}
	}
	slices.Sort(waits)
	return started, waits
}
