package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// This file measures fresh messages while many retries wait in the broker.

var waitingPart = part{name: "waiting-retries", about: aboutBrokers, extras: []extra{{"fresh messages", waitingRetries}}}

const (
	waitingCount   = 100_000
	waitingFresh   = 20_000 // messages per round
	waitingRounds  = 5
	waitingWarmUps = 2
	waitingWorkers = 8
	waitingWindow  = 1000   // the prefetch, and the messages per Publish call
	failingType    = "fail" // the type of the messages that are retried
)

func waitingOptions(deadLetter string) settle.Options {
	options := settle.JobOptions(waitingWorkers, deadLetter)
	options.Prefetch = waitingWindow
	return options
}

func waitingRetries(ctx context.Context, w *sheet, scale int) error {
	waiting := max(1, waitingCount/scale)
	fresh := max(1, waitingFresh/scale)
	fmt.Fprintf(w, "One consumer with `JobOptions`, %d workers and a prefetch of %d retries %s messages after an hour. "+
		"Before and while they wait, it handles %d rounds of %s fresh messages, each published before its round. "+
		"Rates are in messages per second. The heap is that of the running consumer's process, after a garbage collection.\n\n",
		waitingWorkers, waitingWindow, thousands(float64(waiting)), waitingRounds, thousands(float64(fresh)))
	rows := [][]string{{"queue", "usual rate", "while they wait", "ratio", "usual heap", "while they wait", "retries stored/s"}}
	for _, broker := range []struct {
		name   string
		create func(context.Context) (*waitingQueue, error)
	}{
		{"RabbitMQ quorum queue, `DelayLevels`", configuredRabbit.waitingQueue},
		{"Pulsar Shared, `DurableDelays`", pulsarWaitingQueue},
	} {
		q, err := broker.create(ctx)
		if err != nil {
			return fmt.Errorf("%s: %w", broker.name, err)
		}
		r, err := q.measure(ctx, waiting, fresh)
		q.end()
		if err != nil {
			return fmt.Errorf("%s: %w", broker.name, err)
		}
		w.keep(broker.name, "usual, messages/s", r.usual.rates...)
		w.keep(broker.name, "while retries wait, messages/s", r.loaded.rates...)
		w.keep(broker.name, "usual heap, bytes", r.usual.heap)
		w.keep(broker.name, "heap while retries wait, bytes", r.loaded.heap)
		w.keep(broker.name, "retries stored/s", r.stored)
		rows = append(rows, []string{
			broker.name, spreadText(r.usual.rates, 0), spreadText(r.loaded.rates, 0), fmt.Sprintf("%.2f", median(r.loaded.rates)/median(r.usual.rates)),
			fmt.Sprintf("%.1f MB", r.usual.heap/(1<<20)), fmt.Sprintf("%.1f MB", r.loaded.heap/(1<<20)), fmt.Sprintf("%.0f", r.stored),
		})
	}
	table(w, rows)
	return nil
}

// waitingQueue is a queue that stores its delays in the broker, and the observer of its consumer.
type waitingQueue struct {
	source    settle.DepthSource
	options   settle.Options
	publisher settle.Publisher
	end       func() // deletes the queue with its waiting messages

	current atomic.Pointer[waitingRound]
}

// waitingRound is one backlog of messages.
type waitingRound struct {
	published chan struct{} // handlers wait until it is closed
	settled   chan struct{} // closed when left reaches 0
	left      atomic.Int64
}

type waitingResult struct {
	usual, loaded waitingPhase
	stored        float64 // retries per second
}

type waitingPhase struct {
	rates []float64
	heap  float64
}

// measure runs one consumer throughout, so that its heap includes whatever it keeps of the retries.
func (q *waitingQueue) measure(ctx context.Context, waiting, fresh int) (r waitingResult, err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler), Observer: q}
	rt.Handle(q.source, q.handle, q.options)
	stopped := make(chan error, 1)
	go func() {
		stopped <- rt.Run(ctx)
		cancel()
	}()
	defer func() {
		cancel()
		err = errors.Join(err, <-stopped)
	}()
	if _, err = q.phase(ctx, waitingWarmUps, fresh); err != nil {
		return r, err
	}
	if r.usual, err = q.phase(ctx, waitingRounds, fresh); err != nil {
		return r, err
	}
	if r.stored, err = q.round(ctx, waiting, failingType); err != nil {
		return r, err
	}
	if r.loaded, err = q.phase(ctx, waitingRounds, fresh); err != nil {
		return r, err
	}
	return r, counter(q.waiting).is(waiting)(ctx)
}

// waiting counts the retries in the broker.
func (q *waitingQueue) waiting(ctx context.Context) (int, error) {
	depth, err := q.source.Depth(ctx, "")
	return *cmp.Or(depth.Delayed, depth.Unsettled, new(int)), err
}

// phase runs rounds of n fresh messages, and then reads the size of the heap.
func (q *waitingQueue) phase(ctx context.Context, rounds, n int) (p waitingPhase, err error) {
	for range rounds {
		rate, err := q.round(ctx, n, "")
		if err != nil {
			return p, err
		}
		p.rates = append(p.rates, rate)
	}
	runtime.GC()
	runtime.GC() // frees the contents of sync.Pools
	p.heap = float64(runtimeBytes("/gc/heap/live:bytes"))
	return p, nil
}

// round publishes n messages of a type, and returns the rate at which they are then settled.
func (q *waitingQueue) round(ctx context.Context, n int, messageType string) (float64, error) {
	r := &waitingRound{published: make(chan struct{}), settled: make(chan struct{})}
	r.left.Store(int64(n))
	q.current.Store(r)
	msgs := slices.Repeat([]settle.Message{{Type: messageType, Body: payload}}, waitingWindow)
	var err error
	for left := n; left > 0 && err == nil; left -= len(msgs) {
		err = q.publisher.Publish(ctx, msgs[:min(left, len(msgs))]...)
	}
	start := time.Now()
	close(r.published)
	if err != nil {
		return 0, err
	}
	select {
	case <-r.settled:
		return float64(n) / time.Since(start).Seconds(), nil
	case <-ctx.Done():
		return 0, fmt.Errorf("%d messages were not settled: %w", r.left.Load(), ctx.Err())
	}
}

func (q *waitingQueue) handle(_ context.Context, d *settle.Delivery) settle.Outcome {
	<-q.current.Load().published
	if d.Type == failingType {
		return settle.RetryAfter(time.Hour, nil)
	}
	return settle.Ack()
}

func (q *waitingQueue) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }
func (q *waitingQueue) Noticed(settle.Notice)                                            {}
func (q *waitingQueue) Settled(_ context.Context, s settle.Settled) {
	if r := q.current.Load(); s.Err == nil && r.left.Add(-1) == 0 {
		close(r.settled)
	}
}
