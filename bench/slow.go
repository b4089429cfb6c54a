package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/figures"
)

// This file measures replicas of the fleet's service while their database is slow.

const (
	slowDelay  = 2 * time.Second // of each statement
	slowFor    = time.Minute
	slowWarmUp = 5 * time.Second
	longJobs   = 6
	// longJobTakes begins with the warm-up. It is below the default time limit of both libraries.
	longJobTakes = 50 * time.Second
)

// The figures of a slow database.
const (
	figureFinished  = "Jobs finished per second"
	figureRepeated  = "Finished jobs that ran again"
	figureCancelled = "Cancelled handlers"
	figureAtOnce    = "Most statements at once"
	figureCancels   = "Cancel requests"
)

var slowHeader = []string{"Library", figureFinished, figureRepeated, figureCancelled, figureAtOnce, figureCancels}

func slowLoad() ordinaryLoad {
	return ordinaryLoad{
		name: slowSet + "-postgres", variant: "each statement takes 2 s", database: postgresDatabase,
		processes: 4, queues: 3, rate: 10, libraries: []string{settleLibrary, riverLibrary}, service: true, slow: true,
	}
}

func slowPart() part {
	l := slowLoad()
	return part{name: l.name, set: slowSet, about: l.database.about, extras: []extra{{l.title(), l.measureSlow}}}
}

// slowRows returns a table row for each library.
func slowRows(series []figures.Series) (rows [][]string) {
	for i, s := range series {
		if i == 0 || s.Row != series[i-1].Row {
			rows = append(rows, make([]string, len(slowHeader)))
		}
		row := rows[len(rows)-1]
		row[0] = s.Row
		row[slices.Index(slowHeader, s.Figure)] = figureText(s)
	}
	return rows
}

func (l ordinaryLoad) measureSlow(ctx context.Context, w *sheet, scale int) error {
	for _, library := range w.selected(l.libraries) {
		if err := l.runSlow(ctx, w, library, scale); err != nil {
			return fmt.Errorf("%s: %w", library, err)
		}
	}
	table(w, append([][]string{slowHeader}, slowRows(w.series)...))
	return nil
}

// runSlow measures one library. Its publisher bypasses the proxy, so that each library gets the same jobs.
func (l ordinaryLoad) runSlow(ctx context.Context, w *sheet, library string, scale int) error {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	db, err := l.database.open()
	if err != nil {
		return err
	}
	defer db.Close()
	completed, err := fleetLoad{ordinaryLoad: l}.prepare(ctx, &queueTable{database: l.database, sql: db}, library, scale)
	if err != nil {
		return err
	}
	dsn := os.Getenv(l.database.variable)
	proxy, err := faults.ListenDatabase(dsn)
	if err != nil {
		return err
	}
	proxy.Delay(networkDelay)
	f := &fleet{line: proxy.Line, publisherDSN: dsn}
	began, ended, err := l.playSlow(ctx, f, proxy, library, time.Duration(scale))
	if err == nil {
		err = f.awaitCompleted(ctx, completed)
	}
	if err := errors.Join(err, f.stop()); err != nil {
		return err
	}

	events := f.reported()
	finished, repeated := finishedBetween(events.jobs, began, ended)
	load := proxy.Load()
	if load.Statements == 0 {
		return errors.New("the proxy slowed down no statement; add sslmode=disable to the database's URL")
	}
	w.keep(library, figureFinished, float64(finished)/ended.Sub(began).Seconds())
	w.keep(library, figureRepeated, float64(repeated))
	w.keep(library, figureCancelled, float64(events.cancelled))
	w.keep(library, figureAtOnce, float64(load.MostAtOnce))
	w.keep(library, figureCancels, float64(load.Cancels))
	return nil
}

// playSlow starts the replicas and offers jobs until the slowness is over. It returns that period.
func (l ordinaryLoad) playSlow(ctx context.Context, f *fleet, proxy *faults.Database, library string, scale time.Duration) (began, ended time.Time, err error) {
	if err := f.add(ctx, l.replicas(library)); err != nil {
		return began, ended, err
	}
	if err := f.prime(ctx, l.queues); err != nil {
		return began, ended, err
	}
	publisher := f.reported().publishers[0]
	for i := range longJobs {
		if err := f.enqueueLong(publisher, i%l.queues, longJobTakes/scale); err != nil {
			return began, ended, err
		}
		wait(ctx, ordinaryHandler) // the time of its enqueue identifies a job
	}
	var offerErr, scrapeErr error
	var load sync.WaitGroup
	measuring, endLoad := context.WithCancel(ctx)
	load.Go(func() { _, offerErr = l.offer(measuring, f, 0) })
	load.Go(func() { scrapeErr = f.scrape(measuring, l.processes) })
	wait(ctx, slowWarmUp/scale)
	proxy.Slow(faults.Slowness{Delay: slowDelay})
	began = time.Now()
	wait(ctx, slowFor/scale)
	ended = time.Now()
	proxy.Restore()
	endLoad()
	load.Wait()
	return began, ended, errors.Join(offerErr, scrapeErr)
}

// awaitCompleted waits until the database has stored the end of every job, after which none can run again.
func (f *fleet) awaitCompleted(ctx context.Context, completed counter) error {
	var countErr error
	_, err := f.until(ctx, func(fleetEvents) bool {
		var n int
		n, countErr = completed(ctx)
		return countErr != nil || n >= f.enqueued
	})
	return errors.Join(err, countErr)
}

// finishedBetween returns the number of jobs that first finished in a period, and the number of all jobs
// that finished more than once.
func finishedBetween(runs []jobTimes, from, to time.Time) (finished, repeated int) {
	runs = slices.SortedFunc(slices.Values(runs), func(a, b jobTimes) int { return a.ended.Compare(b.ended) })
	counts := make(map[int64]int)
	for _, r := range runs {
		id := r.enqueued.UnixNano()
		counts[id]++
		switch {
		case counts[id] == 1 && r.ended.After(from) && r.ended.Before(to):
			finished++
		case counts[id] == 2:
			repeated++
		}
	}
	return finished, repeated
}
