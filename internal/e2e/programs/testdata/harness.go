// This file is linked with the manual's programs. It selects one of them, and has the handler and the
// durations that replace theirs.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/sqlq"
)

var (
	program = flag.String("program", "", "the backend whose program runs")
	address = flag.String("address", "", "the address of the server")
	token   = flag.String("token", "", "the token for Pulsar")
	queue   = flag.String("queue", "", "the queue or topic of a broker")
	short   = flag.Bool("short", false, "shorten the timeout, the lease and the session timeout")
)

var instance = flag.String("instance", "", "the name of this instance in a broadcast")

var programs = make(map[string]func())

func main() {
	flag.Parse()
	programs[*program]()
}

// ifShort returns d, or zero for the default.
func ifShort(d time.Duration) time.Duration {
	if *short {
		return d
	}
	return 0
}

func timeout() app.Option { return app.With(settle.Options{Timeout: ifShort(time.Second)}) }

func tableWithLease() sqlq.Table {
	table := sqlq.Jobs("jobs", "")
	table.Form = sqlq.Lease{For: ifShort(3 * time.Second)}
	return table
}

func withSessionTimeout(s *kafka.Subscription) *kafka.Subscription {
	s.SessionTimeout = ifShort(6 * time.Second)
	return s
}

var timedOut atomic.Bool

// mayCrash keeps a duplicate of the crashing message from ending the process while another is stuck.
var mayCrash sync.Mutex

// handle acts as the message's name says, and prints what it does.
func handle[T any](ctx context.Context, _ T, d *settle.Delivery) settle.Outcome {
	var m struct{ Name string }
	if err := json.Unmarshal(d.Body, &m); err != nil {
		return settle.DeadLetter(err)
	}
	if _, ok := ctx.Deadline(); !ok {
		fmt.Println("the handler has no timeout")
		os.Exit(1)
	}
	switch {
	case m.Name == "": // the job that the program enqueues itself
		return settle.Ack()
	case m.Name == "failing" && d.Attempt == 1:
		return settle.Retry(errors.New("service unavailable"))
	case m.Name == "slow" && d.Attempt == 1:
		terminated := make(chan os.Signal, 1)
		signal.Notify(terminated, syscall.SIGTERM)
		fmt.Println("slow is running")
		<-terminated
		work()
		fmt.Println("slow has returned; cancelled:", ctx.Err() != nil)
		return settle.Retry(errors.New("service unavailable"))
	case m.Name == "hanging" && !timedOut.Load():
		<-ctx.Done()
		timedOut.Store(errors.Is(ctx.Err(), context.DeadlineExceeded))
		fmt.Println("hanging has returned:", ctx.Err())
		return settle.Retry(ctx.Err())
	case m.Name == "stuck":
		mayCrash.Lock()
		fmt.Println("stuck is running")
		select {}
	case m.Name == "crashing":
		mayCrash.Lock()
		os.Exit(crashStatus)
	}
	work()
	fmt.Println(m.Name, "is done in attempt", d.Attempt)
	return settle.Ack()
}

const crashStatus = 42

// work takes some time, so that a crash or a shutdown finds handlers running.
func work() { time.Sleep(100 * time.Millisecond) }

// obey is the handler of the recipes. It returns the outcome that the message names, or else an ack.
func obey(_ context.Context, d *settle.Delivery) settle.Outcome {
	var m struct{ Name string }
	if err := json.Unmarshal(d.Body, &m); err != nil {
		return settle.DeadLetter(err)
	}
	fmt.Println(m.Name, "in attempt", d.Attempt)
	switch m.Name {
	case "retry":
		return settle.Retry(errors.New("service unavailable"))
	case "dead":
		return settle.DeadLetter(errors.New("invalid order"))
	}
	return settle.Ack()
}

func obeyAll(ctx context.Context, batch []*settle.Delivery) (outcomes []settle.Outcome) {
	for _, d := range batch {
		outcomes = append(outcomes, obey(ctx, d))
	}
	return outcomes
}
