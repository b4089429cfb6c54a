// Command rabbit-orders consumes orders from a quorum queue. A failed order waits on the server, so
// its delay survives a restart and blocks no other order. After three attempts it moves to a
// dead-letter queue, with the cause.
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
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/examples/internal/rabbitserver"
	"github.com/settlemq/settle/rabbit"
)

const (
	orders   = "settle-example.orders"
	attempts = 3
	delay    = time.Second
)

type order struct {
	ID   int
	Item string
}

func main() { rabbitserver.Main("rabbit-orders", run) }

func run(ctx context.Context, broker *rabbit.Broker, out io.Writer) error {
	// Declare the queue in order to publish before the app runs. The server deletes it a minute after
	// the example exits; the queues for its retries and dead letters remain.
	if err := broker.Declare(ctx, rabbit.Topology{Queues: []rabbit.Queue{{Name: orders, Expires: time.Minute}}}); err != nil {
		return err
	}
	publisher := &rabbit.Publisher{Broker: broker, RoutingKey: orders, ContentType: "application/json"}
	bodies := []string{
		`{"ID":1,"Item":"book"}`, `{"ID":2,"Item":"flaky"}`, `{"ID":3,"Item":"broken"}`, `{"ID":4,"Item":"unicorn"}`, `not json`,
	}
	for i, body := range bodies {
		if err := publisher.Publish(ctx, settle.Message{ID: fmt.Sprint("order-", i+1), Body: []byte(body)}); err != nil {
			return err
		}
	}

	began := time.Now()
	a := app.NewWithoutDB(app.Config{})
	sub := a.Consume(broker.Jobs(orders), 1, settle.JSON(func(_ context.Context, o order, d *settle.Delivery) settle.Outcome {
		outcome := work(o, d.Attempt)
		fmt.Fprintf(out, "%4d ms: order %d (%s), attempt %d: %v\n", time.Since(began).Milliseconds(), o.ID, o.Item, d.Attempt, outcome)
		return outcome
	}), app.With(settle.Options{MaxAttempts: attempts})) // the default retries for about a day
	if err := program.RunUntilFinished(ctx, a, len(bodies)); err != nil {
		return err
	}
	return program.PrintDeadLetters(ctx, sub, out)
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
		return settle.RetryAfter(delay, errDown) // settle.Retry would use the app's backoff
	default:
		return settle.Ack()
	}
}
