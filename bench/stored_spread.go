package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file counts the jobs that schedules with a spread enqueue in each second.

const spreadCount = 5000

// timingQueue counts the jobs that are published in transactions, by the Unix second.
type timingQueue struct {
	*engine.Queue
	mu      sync.Mutex // guards seconds
	seconds map[int64]int
}

func (q *timingQueue) PublishIn(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error {
	err := q.Queue.PublishIn(ctx, tx, msgs...)
	q.mu.Lock()
	defer q.mu.Unlock()
	if err == nil {
		q.seconds[time.Now().Unix()] += len(msgs)
	}
	return err
}

func (b *storedBench) measureSpread(ctx context.Context, w *sheet, scale int) error {
	list := make([]schedule.Stored, spreadCount)
	for i := range list {
		list[i] = schedule.Stored{Name: fmt.Sprint("check/", i), When: schedule.Every(time.Minute), Spread: time.Minute, Job: storedJob.Template(string(payload))}
	}
	if err := b.store.Sync(ctx, "check/", list); err != nil {
		return err
	}
	target := &timingQueue{Queue: b.target.Queue, seconds: make(map[int64]int)}
	b.store.To = target
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Add(b.store)
	first := time.Now().Unix() + 2 // after the instants that passed during the sync
	length := int64(max(1, 60/scale))
	running, stop := context.WithDeadline(ctx, time.Unix(first+length, 0))
	defer stop()
	if err := errors.Join(rt.Run(running), ctx.Err()); err != nil {
		return err
	}
	maps.DeleteFunc(target.seconds, func(second int64, _ int) bool { return second < first || second >= first+length })
	if len(target.seconds) == 0 {
		return errors.New("no job was enqueued")
	}
	most := slices.Max(slices.Collect(maps.Values(target.seconds)))
	const figure = "most jobs in any second"
	w.keep(b.title, figure, float64(most))
	fmt.Fprintf(w, "%s schedules run every minute, with a spread of a minute, for %d s. An even spread would enqueue %d jobs a second.\n\n",
		thousands(spreadCount), length, spreadCount/60)
	table(w, [][]string{{"figure", "value"}, {figure, strconv.Itoa(most)}})
	return nil
}
