package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// This file compares the workflows of settle and DBOS for Go on PostgreSQL.

const (
	flowWorkers = 64 // workflows or children that run concurrently
	flowCallers = 16 // goroutines that start workflows or send signals, one per call
	flowConns   = 20 // the default of DBOS
	flowWarmUps = 64 // empty workflows before each run, which open the connections
	flowWait    = 24 * time.Hour
)

// stepResult takes 190 bytes as JSON.
var stepResult = strings.Repeat("x", 188)

// flow describes a workflow, which runs its steps, then its children, and then awaits a signal.
type flow struct {
	Steps, Children int
	Awaits          bool
}

// flowEngine is a library that is running on empty tables.
type flowEngine struct {
	start  func(ctx context.Context, f flow) (id string, err error)
	signal func(ctx context.Context, id string) error
	// waiting counts the workflows that await their signal, and succeeded includes children.
	waiting, succeeded counter
	end                func()
}

// flowOpener starts a library, whose workflows call finished just before they return successfully.
type flowOpener func(ctx context.Context, finished func()) (flowEngine, error)

func workflowParts() []part {
	row := func(name string, c comparison) part {
		return part{name: workflowsSet + "-" + name, set: workflowsSet, about: aboutPostgres, comparisons: func() []comparison { return []comparison{c} }}
	}
	steps := func(steps, workflows int) part {
		return row(strconv.Itoa(steps), flowComparison(thousands(float64(steps))+" steps", flow{Steps: steps}, steps*workflows,
			"Workflows run their steps in turn, and each step stores 190 bytes. The time includes starting them. A message is one step."))
	}
	return []part{
		steps(5, 800), steps(300, 16), steps(3000, 1),
		row("children", flowComparison("100 children", flow{Children: 100}, 1000,
			"Each workflow starts 100 children and reads their results of 190 bytes. The time includes starting the parents. A message is one child.")),
		row("signals", flowComparison("signals", flow{Awaits: true}, 1000,
			"Workflows are already waiting, and each ends after its signal. The time includes sending. A message is one signal.")),
	}
}

var idleFlowsPart = part{name: "idle-workflows", about: aboutPostgres, extras: []extra{{"latency", flowLatency}, {"cost of waiting", flowIdleCost}}}

func flowComparison(name string, f flow, messages int, work string) comparison {
	const done = "every workflow's success is committed"
	return comparison{name: name, messages: messages, base: "DBOS", work: work, contestants: []contestant{
		{
			name: "settle", done: done, prepare: f.prepare(openSettleFlows),
			settings: fmt.Sprintf("an app with %d workers, `MaxConns: %d`", flowWorkers, flowConns),
		},
		{
			name: "DBOS", role: rolePeer, done: done, prepare: f.prepare(dbosFlows{queued: true}.open),
			settings: fmt.Sprintf("a queue with a worker concurrency of %d, and one without a limit for workflows that wait; "+
				"queues and results are polled every %v; pool of %d", flowWorkers, dbosPoll, flowConns),
		},
		{
			name: "DBOS, no queue", role: rolePeer, done: done, prepare: f.prepare(dbosFlows{}.open),
			settings: fmt.Sprintf("every workflow starts immediately in its caller's process, without a limit; pool of %d", flowConns),
		},
	}}
}

// prepare returns the set-up of a run in which n counts steps, children or signals.
func (f flow) prepare(open flowOpener) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		f := flow{Steps: min(f.Steps, n), Children: min(f.Children, n), Awaits: f.Awaits} // -scale can leave less than one workflow
		ids := make([]string, n/max(f.Steps, f.Children, 1))
		var finished atomic.Int64
		allFinished := make(chan struct{})
		e, err := open(ctx, func() {
			if finished.Add(1) == int64(flowWarmUps+len(ids)) {
				close(allFinished)
			}
		})
		if err != nil {
			return run{}, err
		}
		call := func(ctx context.Context, i int) (err error) {
			ids[i], err = e.start(ctx, f)
			return err
		}
		if err = e.warmUp(ctx); err == nil && f.Awaits {
			if err = callConcurrently(ctx, len(ids), call); err == nil {
				err = e.waiting.reaches(ctx, len(ids))
			}
			call = func(ctx context.Context, i int) error { return e.signal(ctx, ids[i]) }
		}
		if err != nil {
			e.end()
			return run{}, err
		}
		return run{end: e.end, do: func(ctx context.Context) error {
			if err := callConcurrently(ctx, len(ids), call); err != nil {
				return err
			}
			select {
			case <-allFinished:
				return e.succeeded.reaches(ctx, flowWarmUps+len(ids)*(1+f.Children))
			case <-ctx.Done():
				return fmt.Errorf("%d of %d workflows finished: %w", finished.Load()-flowWarmUps, len(ids), ctx.Err())
			}
		}}, nil
	}
}

func (e flowEngine) warmUp(ctx context.Context) error {
	err := callConcurrently(ctx, flowWarmUps, func(ctx context.Context, _ int) error {
		_, err := e.start(ctx, flow{})
		return err
	})
	if err != nil {
		return err
	}
	return e.succeeded.reaches(ctx, flowWarmUps)
}

// callConcurrently calls call with the numbers below n, from flowCallers goroutines.
func callConcurrently(ctx context.Context, n int, call func(ctx context.Context, i int) error) error {
	var calls errgroup.Group
	calls.SetLimit(flowCallers)
	for i := range n {
		calls.Go(func() error { return call(ctx, i) })
	}
	return calls.Wait()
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

func flowStep(context.Context) (string, error) { return stepResult, nil }

// flowLogger returns the logger of a library. Its failures would distort a run, so they are not discarded.
func flowLogger(level slog.Leveler) *slog.Logger {
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
}
