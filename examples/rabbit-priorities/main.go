// Command rabbit-priorities delivers urgent messages first from a classic priority queue, and
// collects unroutable messages with an alternate exchange.
//
//	go run ./examples/rabbit-priorities
package main

import (
	"context"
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
	alerts   = "settle-example.alerts"
	rest     = "settle-example.alerts.rest"
	minute   = time.Minute // the server deletes the two queues when they are unused for this long
	expected = 4
)

func main() { rabbitserver.Main("rabbit-priorities", run) }

func run(ctx context.Context, broker *rabbit.Broker, out io.Writer) error {
	err := broker.Declare(ctx, rabbit.Topology{
		Exchanges: []rabbit.Exchange{
			{Name: alerts, Kind: rabbit.Direct, Alternate: rest},
			{Name: rest, Kind: rabbit.Fanout},
		},
		Queues: []rabbit.Queue{
			{Name: alerts, Kind: rabbit.Classic, MaxPriority: 5, Expires: minute},
			{Name: rest, Kind: rabbit.Classic, Expires: minute},
		},
		Bindings: []rabbit.Binding{
			{Exchange: alerts, Queue: alerts, Key: "alert"},
			{Exchange: rest, Queue: rest},
		},
	})
	if err != nil {
		return err
	}

	// The alternate exchange takes every key, so the publisher needs no returns.
	publisher := &rabbit.Publisher{Broker: broker, Exchange: alerts, DropUnroutable: true}
	err = publisher.Publish(ctx,
		settle.Message{To: "alert", ID: "disk is getting full", Priority: 1},
		settle.Message{To: "alert", ID: "somebody sneezed"},
		settle.Message{To: "alert", ID: "the house is on fire", Priority: 5},
		settle.Message{To: "misspelt", ID: "a message nobody asked for"},
	)
	if err != nil {
		return err
	}

	a := app.NewWithoutDB(app.Config{})
	for _, queue := range []string{alerts, rest} {
		a.Consume(broker.Jobs(queue), 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			fmt.Fprintf(out, "%s: %s\n", queue, d.ID)
			return settle.Ack()
		}, app.With(settle.Options{Prefetch: 1})) // prefetched messages cannot be overtaken
	}
	return program.RunUntilFinished(ctx, a, expected)
}
