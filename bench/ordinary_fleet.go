package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/faults"
)

// This file runs the processes of an ordinary load. A process prints "ready", and then enqueues a job
// for each queue number on its standard input. It prints the times of each job that it starts.

// replica is the configuration of one process.
type replica struct {
	ordinaryLoad
	library string
	works   bool // false if it only enqueues
}

// id is the replica's value of childVariable.
func (r replica) id() string { return fmt.Sprintf("%s/%s/%t", r.name, r.library, r.works) }

func findReplica(id string) (replica, bool) {
	for _, l := range ordinaryLoads() {
		for _, library := range l.libraries {
			for _, r := range []replica{{l, library, true}, {l, library, false}} {
				if r.id() == id {
					return r, true
				}
			}
		}
	}
	return replica{}, false
}

// serve is the main function of a replica. It returns when its standard input ends.
func (r replica) serve(ctx context.Context, dsn string) error {
	start := r.startSettle
	if r.library == riverLibrary {
		start = r.startRiver
	}
	client, err := start(ctx, dsn)
	if err != nil {
		return err
	}
	fmt.Println("ready")
	var enqueues sync.WaitGroup
	in := bufio.NewReader(os.Stdin)
	for {
		var queue int
		if _, err := fmt.Fscanln(in, &queue); err == io.EOF {
			break
		} else if err != nil {
			return err
		}
		enqueues.Go(func() {
			args := timedArgs{Enqueued: time.Now(), Body: payload[:108]} // about 200 bytes in JSON
			if err := client.enqueue(ctx, queue, args); err != nil {
				log.Fatalf("%s: enqueue: %v", r.id(), err)
			}
		})
	}
	enqueues.Wait()
	return client.stop()
}

// timedArgs are the arguments of an ordinary job.
type timedArgs struct {
	Enqueued time.Time
	Body     []byte
}

func (timedArgs) Kind() string { return "timed" }

// work is the body of the job's handler.
func (a timedArgs) work() error {
	_, err := fmt.Println(a.Enqueued.UnixNano(), time.Now().UnixNano())
	time.Sleep(ordinaryHandler)
	return err
}

type jobTimes struct{ enqueued, started time.Time }

// fleet is the parent's side of the replicas of one run.
type fleet struct {
	line       *faults.Line
	children   []*child
	publishers []*child
	enqueued   int
	readers    sync.WaitGroup

	mu   sync.Mutex // guards the fields below
	jobs []jobTimes
	err  error // why the output of a replica ended
}

// startFleet returns when all replicas are ready.
func startFleet(ctx context.Context, l ordinaryLoad, library, dsn string) (*fleet, error) {
	line, err := network(dsn)
	if err != nil {
		return nil, err
	}
	f := &fleet{line: line}
	replicas := slices.Repeat([]replica{{l, library, true}}, l.processes)
	if !l.inTx {
		replicas = append(replicas, replica{l, library, false})
	}
	for _, r := range replicas {
		c, err := startChild(ctx, r.id(), line.URL())
		if err != nil {
			return nil, errors.Join(err, f.stop())
		}
		f.children = append(f.children, c)
		if l.inTx || !r.works {
			f.publishers = append(f.publishers, c)
		}
		wait(ctx, time.Second/time.Duration(len(replicas))) // deployed replicas do not poll in step
	}
	for _, c := range f.children {
		if err := c.hears("ready"); err != nil {
			return nil, errors.Join(err, f.stop())
		}
		f.readers.Go(func() { f.read(c) })
	}
	return f, nil
}

// read collects the jobs of a replica until its output ends.
func (f *fleet) read(c *child) {
	for err := error(nil); err == nil; {
		var enqueued, started int64
		_, err = fmt.Fscanln(c.out, &enqueued, &started)
		f.mu.Lock()
		if err == nil {
			f.jobs = append(f.jobs, jobTimes{time.Unix(0, enqueued), time.Unix(0, started)})
		} else {
			f.err = fmt.Errorf("reading from a replica: %w", err)
		}
		f.mu.Unlock()
	}
}

func (f *fleet) enqueue(publisher, queue int) error {
	f.enqueued++
	_, err := fmt.Fprintln(f.publishers[publisher].in, queue)
	return err
}

// prime runs one job from each publisher on each queue. A first enqueue connects and reads the table's
// definition, which a service that has been running does not pay for.
func (f *fleet) prime(ctx context.Context, queues int) error {
	for publisher := range f.publishers {
		for queue := range queues {
			if err := f.enqueue(publisher, queue); err != nil {
				return err
			}
		}
	}
	_, err := f.await(ctx)
	return err
}

// await returns the jobs once all have started.
func (f *fleet) await(ctx context.Context) ([]jobTimes, error) {
	for {
		f.mu.Lock()
		jobs := f.jobs
		err := errors.Join(f.err, ctx.Err())
		f.mu.Unlock()
		if err != nil || len(jobs) >= f.enqueued {
			return jobs, err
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
