package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/testkit/faults"
)

// This file starts the replicas of an ordinary load, and collects their events.

type jobTimes struct{ enqueued, started, ended time.Time }

// fleet is the parent's side of the replicas of one run.
type fleet struct {
	line         *faults.Line
	publisherDSN string // optional: replicas that only enqueue use it instead of the line
	children     []*child
	enqueued     int
	readers      sync.WaitGroup

	mu     sync.Mutex // guards events
	events fleetEvents
}

// fleetEvents is what the replicas have reported. Its slices are only appended to.
type fleetEvents struct {
	ready      int
	publishers []*child // the ready replicas that enqueue
	workers    []*child // the ready replicas that run jobs
	cancelled  int      // handlers
	restarts   int
	failed     int // enqueues
	jobs       []jobTimes
	err        error // why the output of a replica ended
}

// newFleet returns a fleet without replicas.
func newFleet(dsn string) (*fleet, error) {
	line, err := network(dsn)
	if err != nil {
		return nil, err
	}
	return &fleet{line: line}, nil
}

// replicas returns the processes that a load starts with.
func (l ordinaryLoad) replicas(library string) []replica {
	replicas := slices.Repeat([]replica{{l, library, true}}, l.processes)
	if !l.inTx {
		replicas = append(replicas, replica{l, library, false})
	}
	return replicas
}

// add starts replicas within one second. It does not wait until they are ready.
func (f *fleet) add(ctx context.Context, replicas []replica) error {
	for _, r := range replicas {
		dsn := f.line.URL()
		if !r.works && f.publisherDSN != "" {
			dsn = f.publisherDSN
		}
		c, err := startChild(ctx, r.id(), dsn)
		if err != nil {
			return err
		}
		f.children = append(f.children, c)
		f.readers.Go(func() { f.read(c, r) })
		wait(ctx, time.Second/time.Duration(len(replicas))) // deployed replicas do not poll in step
	}
	return nil
}

// read collects the events of a replica until its output ends.
func (f *fleet) read(c *child, r replica) {
	lines := bufio.NewScanner(c.out)
	for lines.Scan() {
		f.mu.Lock()
		f.events.record(c, r, lines.Text())
		f.mu.Unlock()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.events.err = errors.Join(errors.New("a replica has ended"), lines.Err())
}

func (e *fleetEvents) record(c *child, r replica, line string) {
	switch event, times, _ := strings.Cut(line, " "); event {
	case eventReady:
		e.ready++
		if r.inTx || !r.works {
			e.publishers = append(e.publishers, c)
		}
		if r.works {
			e.workers = append(e.workers, c)
		}
	case eventCancelled:
		e.cancelled++
	case eventRestart:
		e.restarts++
	case eventFailed:
		e.failed++
	default:
		var enqueued, started, ended int64
		if _, err := fmt.Sscan(times, &enqueued, &started, &ended); err != nil {
			e.err = fmt.Errorf("a replica printed %q: %w", line, err)
			return
		}
		e.jobs = append(e.jobs, jobTimes{time.Unix(0, enqueued), time.Unix(0, started), time.Unix(0, ended)})
	}
}

func (f *fleet) reported() fleetEvents {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.events
}

func (f *fleet) enqueue(publisher *child, queue int) error {
	f.enqueued++
	_, err := fmt.Fprintln(publisher.in, queue)
	return err
}

// enqueueLong enqueues a job that runs until takes has passed since its enqueue.
func (f *fleet) enqueueLong(publisher *child, queue int, takes time.Duration) error {
	f.enqueued++
	_, err := fmt.Fprintln(publisher.in, queue, takes)
	return err
}

// prime waits until all replicas are ready, and runs one job from each publisher on each queue. A first
// enqueue connects and reads the table's definition, which a service that has been running does not pay for.
func (f *fleet) prime(ctx context.Context, queues int) error {
	events, err := f.until(ctx, func(e fleetEvents) bool { return e.ready == len(f.children) })
	if err != nil {
		return err
	}
	for _, publisher := range events.publishers {
		for queue := range queues {
			if err := f.enqueue(publisher, queue); err != nil {
				return err
			}
		}
	}
	_, err = f.await(ctx)
	return err
}

// await returns the events once each enqueue has failed or its job has ended.
func (f *fleet) await(ctx context.Context) (fleetEvents, error) {
	return f.until(ctx, func(e fleetEvents) bool { return len(e.jobs)+e.failed >= f.enqueued })
}

func (f *fleet) until(ctx context.Context, done func(fleetEvents) bool) (fleetEvents, error) {
	for {
		events := f.reported()
		if err := errors.Join(events.err, ctx.Err()); err != nil || done(events) {
			return events, err
		}
		wait(ctx, ordinaryHandler)
	}
}

func (f *fleet) stop() (err error) {
	defer f.line.Close()
	for _, c := range f.children {
		c.in.Close()
	}
	f.readers.Wait()
	for _, c := range f.children {
		err = errors.Join(err, c.cmd.Wait())
	}
	return err
}
