// Command rabbit-orders consumes orders from a quorum queue. A failing order gets three attempts,
// then moves to a dead-letter queue, where a second consumer prints the cause.
//
//	go run ./examples/rabbit-orders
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
	orders     = "settle-example.orders"
	deadOrders = "settle-example.orders.dead"
	attempts   = 3
)

type order struct {
	ID   int
	Item string
}

func main() { rabbitserver.Main("rabbit-orders", run) }

func run(ctx context.Context, broker *rabbit.Broker, out io.Writer) error {
	// The server deletes the example's queues a minute after it exits.
	shortLived := rabbit.Queue{Name: deadOrders, Expires: time.Minute}
	if err := broker.Declare(ctx, rabbit.Topology{Queues: []rabbit.Queue{shortLived}}); err != nil {
		return err
	}
	ended := make(chan struct{})

	rt := &settle.Runtime{}
	// MaxAttempts becomes the queue's delivery limit, so the consumer must declare the queue.
	rt.Handle(&rabbit.QuorumQueue{Broker: broker, Queue: orders, DeclareTopology: true, Settings: rabbit.Queue{Expires: time.Minute}},
		settle.JSON(func(_ context.Context, o order, d *settle.Delivery) settle.Outcome {
			outcome := work(o, d.Attempt)
			fmt.Fprintf(out, "order %d (%s), attempt %d: %v\n", o.ID, o.Item, d.Attempt, outcome)
			if outcome.Cause() == nil {
				ended <- struct{}{}
			}
			return outcome
		}),
		settle.Options{MaxAttempts: attempts, DeadLetter: deadOrders})
	rt.Handle(&rabbit.QuorumQueue{Broker: broker, Queue: deadOrders},
		func(_ context.Context, d *settle.Delivery) settle.Outcome {
			fmt.Fprintf(out, "dead letter %s, because: %s\n", d.Body, why(d))
			ended <- struct{}{}
			return settle.Ack()
		}, settle.Options{})

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	running := make(chan error, 1)
	go func() { running <- rt.Run(ctx) }()

	// Wait until the consumer has declared its queue. A quorum queue rejects messages while it starts.
	for rt.Ready() != nil {
		select {
		case err := <-running:
			return err
		case <-time.After(50 * time.Millisecond):
		}
	}
	publisher := &rabbit.Publisher{Broker: broker, RoutingKey: orders, ContentType: "application/json"}
	bodies := []string{
		`{"ID":1,"Item":"book"}`, `{"ID":2,"Item":"flaky"}`, `{"ID":3,"Item":"broken"}`, `{"ID":4,"Item":"unicorn"}`, `not json`,
	}
	for _, body := range bodies {
		if err := publisher.Publish(ctx, settle.Message{Body: []byte(body)}); err != nil {
			return err
		}
	}
	for range bodies {
		select {
		case <-ended:
		case err := <-running:
			return err
		}
	}
	stop()
	return <-running
}

var (
	errDown    = errors.New("the warehouse does not answer")
	errUnknown = errors.New("there is no such item")
)

// work stands in for the business logic.
func work(o order, attempt int) settle.Outcome {
	switch {
	case o.Item == "unicorn":
		return settle.DeadLetter(errUnknown) // another attempt cannot help
	case o.Item == "broken", o.Item == "flaky" && attempt < attempts:
		return settle.Retry(errDown)
	default:
		return settle.Ack()
	}
}

// why returns the cause of a dead letter. If the server moved it at the delivery limit, only the
// server's x-death record exists.
func why(d *settle.Delivery) string {
	if cause := d.Headers.Get(settle.HeaderDeadCause); cause != "" {
		return cause
	}
	for _, death := range rabbit.Deaths(d) {
		return fmt.Sprintf("%s in %s", death.Reason, death.Queue)
	}
	return "unknown"
}
