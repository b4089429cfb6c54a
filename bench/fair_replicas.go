package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/figures"
	"github.com/settlemq/settle/sqlq/control"
)

// This file measures what small tenants get from a fair queue whose replicas compete for its rows.

const (
	replicaWorkers = 8
	smallTenants   = 2000
	smallType      = "small"
	limitedType    = "limited"

	figureSmallP50 = "Small tenants wait, p50 ms"
	figureSmallP99 = "p99 ms"
)

var fairReplicasHeader = []string{"Database", "Set-up", figureSmallP50, figureSmallP99, figureInUse}

func fairReplicasRows(series []figures.Series) [][]string {
	return libraryRows(fairReplicasHeader, series)
}

// fairLoad is an import, and a stream of single jobs that need a share of the workers.
type fairLoad struct {
	name          string
	replicas      int
	takes, length time.Duration
	share         float64
	limited       int // tenants with a backlog of a type that has a shared rate
}

var fairLoads = []fairLoad{
	{name: "eight replicas", replicas: 8, takes: 500 * time.Millisecond, length: 30 * time.Second, share: 0.5},
	{name: "one replica, and a limited type", replicas: 1, takes: 200 * time.Millisecond, length: 10 * time.Second, share: 0.1, limited: 5},
}

func (d database) measureFairReplicas(ctx context.Context, w *sheet, scale int) error {
	for _, l := range fairLoads {
		l.length /= time.Duration(scale)
		if err := l.measure(ctx, w, d); err != nil {
			return fmt.Errorf("%s: %w", l.name, err)
		}
	}
	table(w, append([][]string{fairReplicasHeader}, fairReplicasRows(w.series)...))
	return nil
}

func (l fairLoad) measure(ctx context.Context, w *sheet, d database) (err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	t, err := d.create(ctx, jobsTable(), 0)
	if err != nil {
		return err
	}
	defer t.end()
	if err := l.fill(ctx, t); err != nil {
		return err
	}

	workers := float64(l.replicas * replicaWorkers)
	every := time.Duration(float64(l.takes) / workers / l.share)
	waits := make([]time.Duration, 1+l.length/every)
	waited := make(chan time.Duration, len(waits))
	var starts atomic.Int64
	handle := func(_ context.Context, job *settle.Delivery) settle.Outcome {
		spread := time.Duration(starts.Add(1)%21 - 10) // so that the workers do not all finish together
		if job.Type == smallType {
			waited <- time.Since(job.Published)
		}
		time.Sleep(l.takes + l.takes*spread/50)
		return settle.Ack()
	}
	var replicas sync.WaitGroup
	defer replicas.Wait()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	for range l.replicas {
		replicas.Go(func() { fail(l.runReplica(ctx, d, handle)) })
	}
	for starts.Load() < 2*int64(workers) && ctx.Err() == nil {
		wait(ctx, every)
	}

	began := time.Now()
	starts.Store(0)
	for i := range waits {
		if err := t.queue.Publish(ctx, settle.Message{Key: fmt.Sprint(i % smallTenants), Type: smallType}); err != nil {
			return errors.Join(err, context.Cause(ctx))
		}
		wait(ctx, time.Duration(i+1)*every-time.Since(began))
	}
	inUse := float64(starts.Load()) * l.takes.Seconds() / time.Since(began).Seconds() / workers
	for i := range waits {
		select {
		case waits[i] = <-waited:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	w.keep(l.name, figureSmallP50, percentileMillis(waits, 50))
	w.keep(l.name, figureSmallP99, percentileMillis(waits, 99))
	w.keep(l.name, figureInUse, 100*inUse)
	return nil
}

// fill enqueues the backlogs.
func (l fairLoad) fill(ctx context.Context, t *queueTable) error {
	for tenant := range l.limited {
		jobs := make([]settle.Message, fairBacklog/10)
		for i := range jobs {
			jobs[i] = settle.Message{Key: fmt.Sprint("limited ", tenant), Type: limitedType}
		}
		if err := t.queue.Publish(ctx, jobs...); err != nil {
			return err
		}
	}
	return errors.Join(t.insert(ctx, fairBacklog, "queue, msg_key", "'bench', 'import'"), t.refresh(ctx, true))
}

// runReplica consumes the queue with its own pool until ctx ends.
func (l fairLoad) runReplica(ctx context.Context, d database, handle settle.Handler) (err error) {
	db, err := d.deploy(os.Getenv(d.variable), false)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.close()) }()
	fair := jobsTable()
	fair.FairBy = string(control.ByKey)
	queue := db.queue(fair)
	rt := &settle.Runtime{Logger: errorLogger}
	if l.limited > 0 {
		limit, end, err := newSharedLimit(ctx, control.Limit{By: control.ByType, Key: limitedType, Rate: 2})
		if err != nil {
			return err
		}
		defer end()
		if err := limit.set(ctx, control.NameOf(queue)); err != nil {
			return err
		}
		rt.Control = limit.control
	}
	rt.Handle(queue, handle, jobOptions(replicaWorkers))
	return rt.Run(ctx)
}
