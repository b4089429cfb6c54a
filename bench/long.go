package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// This file keeps a source under load for an hour, to detect growth and slowdowns. long_backends.go
// has the sources.

const (
	longRun        = time.Hour
	longWindows    = 6
	longWorkers    = 8
	longPublishers = 4
	longBatch      = 50   // messages in one Publish
	longAhead      = 2000 // the largest backlog while the highest rate is measured
)

// longParts returns one part per source, so that each can be measured and stored separately.
func longParts() (all []part) {
	for _, p := range longPlaces {
		measure := func(ctx context.Context, w *sheet, scale int) error {
			q, err := p.open(ctx)
			if q.end != nil {
				defer q.end()
			}
			if err != nil {
				return err
			}
			return (&load{longQueue: q}).run(ctx, w, longRun/longWindows/time.Duration(scale))
		}
		all = append(all, part{name: "long-" + p.part, set: longSet, extras: []extra{{p.name, measure}}})
	}
	return all
}

// load is a queue with its publishers and its consumer.
type load struct {
	longQueue
	published, handled atomic.Int64
}

func (l *load) waiting() int64 { return max(0, l.published.Load()-l.handled.Load()) }

func (l *load) run(ctx context.Context, w *sheet, window time.Duration) (err error) {
	rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(l.source, func(context.Context, *settle.Delivery) settle.Outcome {
		l.handled.Add(1)
		return settle.Ack()
	}, settle.Options{Workers: longWorkers})
	ctx, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		ended <- rt.Run(ctx)
		stop()
	}()
	defer func() {
		stop()
		err = errors.Join(<-ended, err)
	}()
	// Measure the highest rate on a server that has run for a while: a JVM gets faster, and a table
	// slower.
	keepsUp := func(time.Duration, int64) bool { return l.waiting() < longAhead }
	if _, err := l.offer(ctx, window*2/5, keepsUp); err != nil {
		return err
	}
	highest, err := l.offer(ctx, window/10, keepsUp)
	if err != nil {
		return err
	}
	rate := highLoad * highest
	due := func(after time.Duration, sent int64) bool { return float64(sent) < rate*after.Seconds() }
	// A backlog from the warm-up would raise the first window above the offered rate.
	for end := time.Now().Add(window); l.waiting() > longBatch && time.Now().Before(end) && ctx.Err() == nil; {
		wait(ctx, 10*time.Millisecond)
	}
	fmt.Fprintf(w, "Publish and consume for %v with %d workers, after a warm-up of %v. The load is %.0f messages per second, %.0f%% of the peak rate of %.0f. "+
		"CPU and heap include the publishers; the heap is measured after a garbage collection.\n\n", window*longWindows, longWorkers, window/2, rate, 100*highLoad, highest)
	return l.watch(ctx, w, window, due)
}

// watch publishes messages for one window after another, and reports each window.
func (l *load) watch(ctx context.Context, w *sheet, window time.Duration, due func(time.Duration, int64) bool) error {
	rows := [][]string{{"after", "messages/s", "CPU/message", "waiting", "heap", "server"}}
	var heaps []float64
	note := func(after time.Duration, rate, cpu string) error {
		waiting := l.waiting()
		size, err := l.size(ctx)
		heap := inUse()
		heaps = append(heaps, float64(heap)/1e6)
		rows = append(rows, []string{after.String(), rate, cpu, fmt.Sprint(waiting), megabytes(heap), size})
		return err
	}
	if err := note(0, "", ""); err != nil {
		return err
	}
	var rates [longWindows]float64
	for i := range rates {
		used := cpuTime()
		rate, err := l.offer(ctx, window, due)
		if err == nil {
			cpu := float64((cpuTime() - used).Microseconds()) / (rate * window.Seconds())
			err = note(time.Duration(i+1)*window, fmt.Sprintf("%.0f", rate), fmt.Sprintf("%.1fµs", cpu))
		}
		if err != nil {
			return err
		}
		rates[i] = rate
	}
	table(w, rows)
	ratio := rates[longWindows-1] / rates[0]
	w.keep("each window", "messages/s", rates[:]...)
	w.keep("each window", "heap, MB", heaps...)
	w.keep("the last window over the first", "messages/s", ratio)
	return nil
}

// offer publishes for length, whenever due allows it, and returns the messages handled per second.
func (l *load) offer(ctx context.Context, length time.Duration, due func(after time.Duration, sent int64) bool) (float64, error) {
	began := time.Now()
	published := l.published.Load()
	handled := l.handled.Load()
	err := loop(longPublishers, func() (bool, error) {
		after := time.Since(began)
		if !due(after, l.published.Load()-published) {
			wait(ctx, 2*time.Millisecond)
			return after < length, ctx.Err()
		}
		l.published.Add(longBatch)
		return after < length, fill(ctx, l.publisher, longBatch)
	})
	return float64(l.handled.Load()-handled) / time.Since(began).Seconds(), err
}

func megabytes(n int64) string { return fmt.Sprintf("%.1f MB", float64(n)/1e6) }
