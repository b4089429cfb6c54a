package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
)

// This file measures the fleet: ten replicas of the service of docs/production.md under an ordinary
// load. It has no warm-up, because a warm-up would hide the cost of the start.

const (
	fleetReplicas = 10
	// defaultConnLimit is PostgreSQL's default max_connections without the superuser's reserve.
	defaultConnLimit  = 97
	defaultMySQLLimit = 151
	// fleetStart is the first period of a run. It contains the start of all replicas.
	fleetStart    = 5 * time.Second
	scrapeEvery   = 15 * time.Second
	lockFor       = 10 * time.Second
	addedReplicas = 3
)

// fleetLoad is one variant of the fleet's load.
type fleetLoad struct {
	ordinaryLoad
	then    time.Duration // the length of the period after fleetStart
	lock    bool          // that period begins with a table lock and addedReplicas
	large   bool          // the table has a history
	figures []string      // what the report shows
}

// The figures of the fleet, in addition to figureTrips.
const (
	figurePeak      = "Most connections"
	figureFailed    = "Failed application transactions"
	figureRestarts  = "Failed starts"
	figureEndP50    = "Enqueue to end, p50, ms"
	figureEndP99    = "Enqueue to end, p99, ms"
	figureStartCPU  = "Server CPU in the first 5 s, ms/s"
	figureSteadyCPU = "Server CPU in the next 30 s, ms/s"
)

func fleetLoads() []fleetLoad {
	service := func(name, variant string, d database, rate float64, libraries ...string) ordinaryLoad {
		return ordinaryLoad{
			name: fleetSet + "-" + name, variant: variant, database: d, rate: rate, libraries: libraries,
			processes: fleetReplicas, queues: 5, inTx: true, limit: 50, service: true,
		}
	}
	pg := postgresDatabase
	start := service("start", "The first 10 s, at 50 jobs/s", pg, 50, settleLibrary, riverLibrary)

	limited := service("limit", "The same, with a limit of 97 connections", pg, 50, settleLibrary, riverLibrary)
	limited.connLimit = defaultConnLimit

	// River is omitted, because its run does not complete within runLimit after so long a lock.
	locked := service("lock", "The same, through a table lock of 10 s and three more replicas", pg, 50, settleLibrary)
	locked.connLimit = defaultConnLimit

	lockedMySQL := service("lock-mysql", "The same on MySQL, with a limit of 151 connections", mysqlDatabase, 50, settleLibrary)
	lockedMySQL.connLimit = defaultMySQLLimit

	compute := service("compute", "One queue, 15 jobs/s that need 200 ms of a replica's single core", pg, 15,
		settleLibrary, pollingLibrary, riverLibrary)
	compute.queues = 1
	compute.limit = 0
	compute.compute = 200 * time.Millisecond

	single := service("cpu-one-queue", "PostgreSQL, one queue, 15 jobs/s", pg, 15, settleLibrary, riverLibrary)
	single.queues = 1
	single.limit = 0

	failures := []string{figureFailed, figureRestarts}
	cost := func(large bool, l ordinaryLoad) fleetLoad {
		return fleetLoad{ordinaryLoad: l, then: 30 * time.Second, large: large, figures: []string{figureStartCPU, figureSteadyCPU, figureTrips}}
	}
	const history = "The same, with 2 million completed, 200,000 scheduled and 50,000 dead jobs"
	return []fleetLoad{
		{ordinaryLoad: start, then: 5 * time.Second, figures: []string{figurePeak}},
		{ordinaryLoad: limited, then: 5 * time.Second, figures: failures},
		{ordinaryLoad: locked, then: lockFor + 5*time.Second, lock: true, figures: failures},
		{ordinaryLoad: lockedMySQL, then: lockFor + 5*time.Second, lock: true, figures: failures},
		{ordinaryLoad: compute, then: 15 * time.Second, figures: []string{figureEndP50, figureEndP99}},
		cost(false, service("cpu-postgres", "PostgreSQL, 20 jobs/s", pg, 20, settleLibrary, riverLibrary)),
		cost(true, service("large-postgres", history, pg, 20, settleLibrary)),
		cost(false, single),
		cost(false, service("cpu-mysql", "MySQL, 20 jobs/s", mysqlDatabase, 20, settleLibrary)),
		cost(true, service("large-mysql", history, mysqlDatabase, 20, settleLibrary)),
	}
}

func fleetParts() (all []part) {
	for _, l := range fleetLoads() {
		all = append(all, part{name: l.name, set: fleetSet, about: l.database.about, extras: []extra{{l.variant, l.measure}}})
	}
	return all
}

var fleetHeader = []string{"Load", "Figure", settleLibrary, riverLibrary, "Other settings"}

// fleetRows returns a table row for each figure of one load.
func fleetRows(series []figures.Series) (rows [][]string) {
	for _, s := range series {
		i := slices.IndexFunc(rows, func(row []string) bool { return row[1] == s.Figure })
		if i < 0 {
			i = len(rows)
			rows = append(rows, []string{"", s.Figure, "", "", ""})
			rows[0][0] = s.Measurement
		}
		text := figureText(s)
		if column := slices.Index(fleetHeader, s.Row); column >= 0 {
			rows[i][column] = text
			continue
		}
		others := &rows[i][len(fleetHeader)-1]
		*others = strings.TrimPrefix(*others+"<br>"+s.Row+": "+text, "<br>")
	}
	return rows
}

func (l fleetLoad) measure(ctx context.Context, w *sheet, scale int) error {
	for _, library := range w.selected(l.libraries) {
		measured, err := l.run(ctx, library, scale)
		if err != nil {
			return fmt.Errorf("%s: %w", library, err)
		}
		for _, figure := range l.figures {
			if value, ok := measured[figure]; ok {
				w.keep(library, figure, value)
			}
		}
	}
	table(w, append([][]string{fleetHeader}, fleetRows(w.series)...))
	return nil
}

// run measures one library, and returns its figures by name.
func (l fleetLoad) run(ctx context.Context, library string, scale int) (measured map[string]float64, err error) {
	db, err := l.database.open()
	if err != nil {
		return nil, err
	}
	defer db.Close()
	t := &queueTable{database: l.database, sql: db}
	completed, err := l.prepare(ctx, t, library, scale)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	dsn := os.Getenv(t.variable)
	if l.connLimit > 0 {
		var drop func() error
		limited := limitedUser
		if l.database.name == postgresDatabase.name {
			limited = limitedRole
		}
		if dsn, drop, err = limited(ctx, db, dsn, l.connLimit); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, drop()) }()
	}
	server := t.server(ctx)
	f, err := newFleet(dsn)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.stop()) }()

	var connections int
	var offerErr, scrapeErr error
	var load sync.WaitGroup
	measuring, endLoad := context.WithCancel(ctx)
	load.Go(func() { connections, offerErr = l.offer(measuring, f, 0) })
	load.Go(func() { scrapeErr = f.scrape(measuring, l.processes) })
	readings, err := l.play(ctx, f, t, server, library, scale)
	endLoad()
	load.Wait()
	if err := errors.Join(err, offerErr, scrapeErr); err != nil {
		return nil, err
	}
	events, err := f.await(ctx)
	if err != nil {
		return nil, err
	}
	if len(events.jobs) == 0 {
		return nil, errors.New("no job ran; lower -scale")
	}
	measured = fleetFigures(events, readings, server != "")
	measured[figurePeak] = float64(connections)
	return measured, completed.is(f.enqueued - events.failed)(ctx)
}

// fleetReadings are the meters before the first replica starts, after fleetStart and at the end.
type fleetReadings struct{ begin, started, end meters }

// play starts the replicas, and returns when the run's time is over.
func (l fleetLoad) play(ctx context.Context, f *fleet, t *queueTable, server serverProcess, library string, scale int) (r fleetReadings, err error) {
	if r.begin, err = readMeters(f, server); err != nil {
		return r, err
	}
	replicas := l.replicas(library)
	if err := f.add(ctx, replicas); err != nil {
		return r, err
	}
	wait(ctx, time.Until(r.begin.at.Add(fleetStart)))
	if r.started, err = readMeters(f, server); err != nil {
		return r, err
	}
	if l.lock {
		add := func() error { return f.add(ctx, replicas[:addedReplicas]) }
		if err := t.whileLocked(ctx, tableOf(library), lockFor/time.Duration(scale), add); err != nil {
			return r, err
		}
	}
	wait(ctx, time.Until(r.started.at.Add(l.then/time.Duration(scale))))
	r.end, err = readMeters(f, server)
	return r, err
}

// scrape collects the metrics of each replica once in scrapeEvery, evenly spread, until ctx ends.
// replicas is the number of workers that the run starts with.
func (f *fleet) scrape(ctx context.Context, replicas int) error {
	for i := 0; ; i++ {
		ready := f.reported().workers
		if len(ready) > 0 {
			if _, err := fmt.Fprintln(ready[i%len(ready)].in, scrapeCommand); err != nil {
				return err
			}
		}
		wait(ctx, scrapeEvery/time.Duration(max(len(ready), replicas)))
		if ctx.Err() != nil {
			return nil
		}
	}
}

func fleetFigures(events fleetEvents, r fleetReadings, hasCPU bool) map[string]float64 {
	times := each(events.jobs, func(j jobTimes) float64 { return 1000 * j.ended.Sub(j.enqueued).Seconds() })
	slices.Sort(times)
	measured := map[string]float64{
		figureFailed:   float64(events.failed),
		figureRestarts: float64(events.restarts),
		figureEndP50:   times[len(times)/2],
		figureEndP99:   times[len(times)*99/100],
	}
	if started, _ := jobsBetween(events.jobs, r.started.at, r.end.at); started > 0 {
		measured[figureTrips] = float64(r.end.trips-r.started.trips) / started
	}
	if hasCPU {
		measured[figureStartCPU] = cpuBetween(r.begin, r.started)
		measured[figureSteadyCPU] = cpuBetween(r.started, r.end)
	}
	return measured
}

// cpuBetween returns the server's CPU time in milliseconds per second.
func cpuBetween(from, to meters) float64 {
	return 1000 * (to.cpu - from.cpu).Seconds() / to.at.Sub(from.at).Seconds()
}
