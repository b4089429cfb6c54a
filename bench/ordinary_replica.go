package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// This file is the program of one process under an ordinary load. Each line of its standard input is
// scrapeCommand, or the number of a queue that gets a job. The duration of a long job follows that
// number. Each line of its output is an event.

const scrapeCommand = "scrape"

// The events of a replica.
const (
	eventReady     = "ready"     // it accepts commands
	eventRestart   = "restart"   // its start has failed, and it tries again
	eventFailed    = "failed"    // an enqueue has failed
	eventJob       = "job"       // a job has ended; the times of its enqueue, start and end follow
	eventCancelled = "cancelled" // the context of a handler has ended before its work
)

// replica is the configuration of one process.
type replica struct {
	ordinaryLoad
	library string
	works   bool // false if it only enqueues
}

// id is the replica's value of childVariable.
func (r replica) id() string { return fmt.Sprintf("%s/%s/%t", r.name, r.library, r.works) }

func findReplica(id string) (replica, bool) {
	loads := append(ordinaryLoads(), slowLoad())
	for _, l := range fleetLoads() {
		loads = append(loads, l.ordinaryLoad)
	}
	for _, l := range loads {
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
	client, err := r.start(ctx, dsn)
	for r.connLimit > 0 && tooManyConnections(err) {
		fmt.Println(eventRestart)
		wait(ctx, time.Second)
		client, err = r.start(ctx, dsn)
	}
	if err != nil {
		return err
	}
	fmt.Println(eventReady)
	var commands sync.WaitGroup
	in := bufio.NewScanner(os.Stdin)
	for in.Scan() {
		command := in.Text()
		commands.Go(func() {
			if err := r.obey(ctx, client, command); err != nil {
				log.Fatalf("%s: command %q: %v", r.id(), command, err)
			}
		})
	}
	if err := in.Err(); err != nil {
		return err
	}
	commands.Wait()
	return client.stop()
}

func (r replica) start(ctx context.Context, dsn string) (*jobClient, error) {
	switch {
	case isRiver(r.library):
		return r.startRiver(ctx, dsn)
	case r.service:
		return r.database.service(ctx, r, dsn)
	}
	return r.startSettle(ctx, dsn)
}

func (r replica) obey(ctx context.Context, client *jobClient, command string) error {
	if command == scrapeCommand {
		if client.scrape == nil {
			return nil
		}
		return client.scrape(ctx)
	}
	number, takes, long := strings.Cut(command, " ")
	queue, err := strconv.Atoi(number)
	args := newTimedArgs()
	if err == nil && long {
		args.Takes, err = time.ParseDuration(takes)
	}
	if err != nil {
		return err
	}
	err = client.enqueue(ctx, queue, args)
	if r.connLimit > 0 && tooManyConnections(err) {
		_, err = fmt.Println(eventFailed)
	}
	return err
}

// timedArgs are the arguments of an ordinary job.
type timedArgs struct {
	Enqueued time.Time
	Body     []byte
	// Takes makes it a long job. It counts from Enqueued, so that a repeat does not prolong the run.
	Takes time.Duration `json:",omitempty"`
}

// newTimedArgs returns arguments of about 200 bytes in JSON.
func newTimedArgs() timedArgs { return timedArgs{Enqueued: time.Now(), Body: payload[:108]} }

func (timedArgs) Kind() string { return "timed" }

// work is the body of the job's handler.
func (r replica) work(ctx context.Context, args timedArgs) error {
	started := time.Now()
	switch {
	case args.Takes > 0:
		wait(ctx, time.Until(args.Enqueued.Add(args.Takes)))
	case r.compute > 0:
		useCore(r.compute)
	case !r.instant:
		time.Sleep(ordinaryHandler)
	}
	if r.slow && ctx.Err() != nil {
		fmt.Println(eventCancelled)
		return context.Cause(ctx)
	}
	_, err := fmt.Println(eventJob, args.Enqueued.UnixNano(), started.UnixNano(), time.Now().UnixNano())
	return err
}

// core is the simulated single core of this process. Unlike a mutex, a channel serves its waiters in order.
var core = make(chan struct{}, 1)

// useCore occupies the core for d, in time slices that alternate with those of other jobs. It sleeps,
// so that ten replicas need no ten real cores.
func useCore(d time.Duration) {
	const slice = 20 * time.Millisecond
	for left := d; left > 0; left -= slice {
		core <- struct{}{}
		time.Sleep(min(left, slice))
		<-core
	}
}
