// Command pulsar-delays publishes delayed messages. The broker holds each reminder until it is due,
// so the delay survives a restart of the service.
//
//	go run ./examples/pulsar-delays
package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/examples/internal/pulsarserver"
	"github.com/settlemq/settle/pulsar"
)

const (
	reminders = "settle-example-reminders"
	first     = "Abe, now"
)

func main() { pulsarserver.Main("pulsar-delays", run) }

func run(ctx context.Context, broker *pulsar.Broker, out io.Writer) error {
	publisher := &pulsar.Publisher{Broker: broker, Topic: reminders}
	began := time.Now()
	a := app.NewWithoutDB(app.Config{})
	calling := broker.Jobs(reminders, "calling")
	a.Consume(calling, 1, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Fprintf(out, "after %v: remind %s\n", time.Since(began).Round(100*time.Millisecond), d.ID)
		if d.ID != first {
			return settle.Ack()
		}
		// The subscription is open now, so these arrive on time.
		err := publisher.Send(ctx,
			pulsar.Message{Message: settle.Message{ID: "Bea, at a fixed time"}, DeliverAt: time.Now().Add(2 * time.Second)},
			pulsar.Message{Message: settle.Message{ID: "Cid, in four seconds", Delay: 4 * time.Second}},
		)
		if err != nil {
			return settle.Retry(err)
		}
		return settle.Ack()
	})
	if err := a.Prepare(ctx, calling); err != nil { // creates the topic and the subscription
		return err
	}
	if err := publisher.Publish(ctx, settle.Message{ID: first}); err != nil {
		return err
	}
	return program.RunUntilFinished(ctx, a, 3)
}
