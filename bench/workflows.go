package main

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/settlemq/settle/internal/workflow"
)

// This file defines the shapes of workflows, and what their callers do.

// flowShapes lists what is measured. Each shape runs with one caller, and with the given number.
var flowShapes = []flowShape{
	{flow{Steps: 5, Bytes: 190}, 32},
	{flow{Steps: 40, Bytes: 20_000}, 8},
	{flow{Steps: 100, Bytes: 20_000}, 8},
	{flow{Steps: 1500, Bytes: 300}, 8},
	{flow{Calls: 20}, 8},
	{flow{Children: 3}, 32},
	{flow{Children: 2000}, 4},
	{flow{Signals: 20}, 8},
	{flow{Messages: 100}, 8},
}

const (
	flowWorkers = 64 // of settle's queue
	flowWait    = 24 * time.Hour
	childBytes  = 190 // of a child's result
)

type flowShape struct {
	flow
	callers int
}

// flow describes a workflow, which does its parts in this order.
type flow struct {
	Steps    int `json:",omitzero"`
	Bytes    int `json:",omitzero"` // of each step's result
	Calls    int `json:",omitzero"` // children that run in turn
	Children int `json:",omitzero"` // children that run concurrently
	Signals  int `json:",omitzero"` // the caller sends each one when the workflow has received the previous one
	Messages int `json:",omitzero"` // the caller sends them to a mailbox in turn, without waiting for the workflow

	Run int64 `json:",omitzero"` // the key in flowReceipts
}

// resized returns f with each count replaced.
func (f flow) resized(to func(count int) int) flow {
	for _, count := range []*int{&f.Steps, &f.Calls, &f.Children, &f.Signals, &f.Messages} {
		if *count > 0 {
			*count = max(1, to(*count))
		}
	}
	return f
}

func (f flow) title() string {
	size := fmt.Sprint(f.Bytes, " B")
	if f.Bytes%1000 == 0 {
		size = fmt.Sprint(f.Bytes/1000, " kB")
	}
	var titles []string
	add := func(count int, format string) {
		if count > 0 {
			titles = append(titles, fmt.Sprintf(format, thousands(float64(count))))
		}
	}
	add(f.Steps, "%s steps of "+size)
	add(f.Calls, "%s calls")
	add(f.Children, "map of %s")
	add(f.Signals, "%s signals")
	add(f.Messages, "mailbox of %s")
	return strings.Join(titles, " and ")
}

func workflowParts() (all []part) {
	for _, shape := range flowShapes {
		name := strings.NewReplacer(" ", "-", ",", "").Replace(strings.ToLower(shape.title()))
		rows := flowRows{postgresFlows, []string{settleLibrary, dbosLibrary}, withOneCaller(shape)}
		all = append(all, rows.part(workflowsSet+"-"+name, workflowsSet))
	}
	return all
}

// settleFlowParts returns the parts that time settle alone.
func settleFlowParts() []part {
	var large []flowShape
	for _, shape := range flowShapes {
		f := shape.resized(func(count int) int { return 10 * count })
		f.Children = min(f.Children, workflow.MaxChildren)
		large = append(large, flowShape{f, 1})
	}
	alone := []string{settleLibrary}
	return []part{
		flowRows{mysqlFlows, alone, withOneCaller(flowShapes...)}.part("mysql-workflows", ""),
		flowRows{sqliteFlows, alone, withOneCaller(flowShapes...)}.part("sqlite-workflows", ""),
		flowRows{postgresFlows, alone, large}.part("large-workflows", ""),
		{name: "idle-workflows", about: aboutPostgres, extras: []extra{{"latency", flowLatency}, {"cost of waiting", flowIdleCost}}},
	}
}

// withOneCaller returns each shape with one caller, and as it is.
func withOneCaller(shapes ...flowShape) (all []flowShape) {
	for _, shape := range shapes {
		all = append(all, flowShape{shape.flow, 1}, shape)
	}
	return slices.Compact(all)
}

// flowEngine is a library that is running on empty tables.
type flowEngine struct {
	// start returns the new workflow's id, and a function that waits for its success.
	start  func(ctx context.Context, f flow) (id string, succeeded func() error, err error)
	signal func(ctx context.Context, id string, round int) error
	send   func(ctx context.Context, id string, message int) error
	end    func()
}

// call runs one workflow to its end.
func (e flowEngine) call(ctx context.Context, f flow) error {
	receipts := &signalReceipts{arrived: make(chan struct{}, f.Signals)}
	f.Run = flowRuns.Add(1)
	flowReceipts.Store(f.Run, receipts)
	defer flowReceipts.Delete(f.Run)
	id, succeeded, err := e.start(ctx, f)
	if err != nil {
		return err
	}
	for round := range f.Signals {
		if err := e.signal(ctx, id, round); err != nil {
			return err
		}
		select {
		case <-receipts.arrived:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for message := range f.Messages {
		if err := e.send(ctx, id, message); err != nil {
			return err
		}
	}
	return succeeded()
}

// callFor makes each caller run one workflow after another until the time is over, and at least one. It returns
// their number.
func (e flowEngine) callFor(ctx context.Context, shape flowShape, length time.Duration) (int64, error) {
	var finished atomic.Int64
	end := time.Now().Add(length)
	callers, ctx := errgroup.WithContext(ctx)
	for range shape.callers {
		callers.Go(func() error {
			for more := true; more; more = time.Now().Before(end) {
				if err := e.call(ctx, shape.flow); err != nil {
					return err
				}
				finished.Add(1)
			}
			return nil
		})
	}
	err := callers.Wait()
	return finished.Load(), err
}

// signalReceipts reports to a caller which signals its workflow has received.
type signalReceipts struct {
	count   atomic.Int64
	arrived chan struct{}
}

var (
	flowRuns     atomic.Int64
	flowReceipts sync.Map // of *signalReceipts
)

// received reports a signal to the workflow's caller, unless an earlier run of the workflow has done so.
func (f flow) received(round int) {
	found, _ := flowReceipts.Load(f.Run)
	if r, ok := found.(*signalReceipts); ok && r.count.CompareAndSwap(int64(round), int64(round)+1) {
		r.arrived <- struct{}{}
	}
}

// checkMessage returns an error unless a mailbox has delivered its messages in order.
func checkMessage(got, want int) error {
	if got != want {
		return fmt.Errorf("received message %d instead of %d", got, want)
	}
	return nil
}

// flowText has random letters, so that neither library gains from the server's compression.
var flowText = sync.OnceValue(func() string {
	text := make([]byte, 2<<20)
	for i := range text {
		text[i] = 'a' + rand.N[byte](26)
	}
	return string(text)
})

// flowResult returns a text with the given size as JSON, which may be up to 1 MiB.
func flowResult(bytes int) string {
	return flowText()[rand.N(1<<20):][:max(0, bytes-len(`""`))]
}

func (f flow) step(context.Context) (string, error) { return flowResult(f.Bytes), nil }

// flowLogger returns the logger of a library. Its failures would distort a run, so they are not discarded.
func flowLogger(level slog.Leveler) *slog.Logger {
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
}
