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
	"github.com/settlemq/settle/examples/internal/pulsarserver"
	"github.com/settlemq/settle/pulsar"
)

const reminders = "settle-example-reminders"

func main() { pulsarserver.Main("pulsar-delays", run) }

func run(ctx context.Context, broker *pulsar.Broker, out io.Writer) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	came := make(chan string)
	began := time.Now()
	rt := &settle.Runtime{}
	// Delays apply only to Shared and KeyShared subscriptions, in steps of one second.
	rt.Handle(&pulsar.Subscription{Broker: broker, Topic: reminders, SubscriptionName: "calling"},
		func(_ context.Context, d *settle.Delivery) settle.Outcome {
			fmt.Fprintf(out, "after %v: remind %s\n", time.Since(began).Round(100*time.Millisecond), d.ID)
			select {
			case came <- d.ID:
			case <-ctx.Done():
			}
			return settle.Ack()
		}, settle.Options{})
	running := make(chan error, 1)
	go func() { running <- rt.Run(ctx) }()

	publisher := &pulsar.Publisher{Broker: broker, Topic: reminders}
	// send publishes and waits until every message is delivered.
	send := func(msgs ...pulsar.Message) error {
		if err := publisher.Send(ctx, msgs...); err != nil {
			return err
		}
		open := make(map[string]bool) // by ID: a message may be delivered twice
		for _, m := range msgs {
			open[m.ID] = true
		}
		for len(open) > 0 {
			select {
			case id := <-came:
				delete(open, id)
			case err := <-running:
				return err
			}
		}
		return nil
	}
	// The first delivery shows that the subscription is open, so the others arrive on time.
	if err := send(pulsar.Message{Message: settle.Message{ID: "Abe, now"}}); err != nil {
		return err
	}
	err := send(
		pulsar.Message{Message: settle.Message{ID: "Cid, in four seconds", Delay: 4 * time.Second}},
		pulsar.Message{Message: settle.Message{ID: "Bea, at a fixed time"}, DeliverAt: time.Now().Add(2 * time.Second)},
	)
	if err != nil {
		return err
	}
	stop()
	return <-running
}
