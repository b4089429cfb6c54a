// Command rabbit-delays retries messages after a delay. They wait in queues on the server, so the
// delay survives a restart and blocks no other message.
//
//	go run ./examples/rabbit-delays
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/examples/internal/rabbitserver"
	"github.com/settlemq/settle/rabbit"
)

const (
	reminders = "settle-example.reminders"
	delay     = time.Second
)

var errBusy = errors.New("the line is busy")

func main() { rabbitserver.Main("rabbit-delays", run) }

func run(ctx context.Context, broker *rabbit.Broker, out io.Writer) error {
	// The server deletes this queue a minute after the example exits. Its wait queues and its
	// dead-letter queue remain.
	queue := rabbit.Queue{Name: reminders, Kind: rabbit.Classic, Expires: time.Minute}
	if err := broker.Declare(ctx, rabbit.Topology{Queues: []rabbit.Queue{queue}}); err != nil {
		return err
	}
	publisher := &rabbit.Publisher{Broker: broker, RoutingKey: reminders}
	if err := publisher.Publish(ctx, settle.Message{ID: "ann"}, settle.Message{ID: "bob"}); err != nil {
		return err
	}

	ended := make(chan struct{})
	began := time.Now()
	options := settle.JobOptions(1, reminders+".dead") // retries for about a day
	rt := &settle.Runtime{}
	rt.Handle(&rabbit.ClassicQueue{
		Broker: broker, Queue: reminders, DeclareTopology: true, Settings: rabbit.Queue{Expires: queue.Expires},
		Delay: rabbit.DelayLevels{Max: options.Backoff.Max},
	}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Fprintf(out, "%4d ms: call %s, attempt %d\n", time.Since(began).Milliseconds(), d.ID, d.Attempt)
		if d.ID == "ann" && d.Attempt < 3 {
			return settle.RetryAfter(delay, errBusy) // settle.Retry would use the backoff of the options
		}
		ended <- struct{}{}
		return settle.Ack()
	}, options)

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	running := make(chan error, 1)
	go func() { running <- rt.Run(ctx) }()
	for range 2 {
		select {
		case <-ended:
		case err := <-running:
			return err
		}
	}
	stop()
	return <-running
}
