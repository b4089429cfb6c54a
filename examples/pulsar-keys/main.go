// Command pulsar-keys tracks parcels through a KeyShared subscription. Two consumers share the
// work, as two processes would. All events of a parcel go to one consumer, where a lane handles
// them one at a time and in order.
//
//	go run ./examples/pulsar-keys
package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/examples/internal/pulsarserver"
	"github.com/settlemq/settle/pulsar"
)

const events = "settle-example-parcels"

var (
	parcels = []string{"anchor", "book", "candle", "drum", "easel", "fan"}
	steps   = []string{"packed", "sent", "delivered"}
)

func main() { pulsarserver.Main("pulsar-keys", run) }

func run(ctx context.Context, broker *pulsar.Broker, out io.Writer) error {
	log := &journeys{steps: make(map[string][]string), out: out}
	a := app.NewWithoutDB(app.Config{})
	tracking := broker.Jobs(events, "tracking")
	tracking.Type = pulsar.KeyShared
	if err := a.Prepare(ctx, tracking); err != nil { // creates the topic and the subscription
		return err
	}
	for _, clerk := range []string{"Ada", "Ben"} {
		a.Consume(tracking, 4, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			log.note(clerk, d.Key, string(d.Body))
			return settle.Ack()
		}, app.With(settle.Options{Lane: func(d *settle.Delivery) string { return d.Key }}))
	}

	var msgs []settle.Message
	for _, step := range steps {
		for _, parcel := range parcels {
			msgs = append(msgs, settle.Message{ID: parcel + " " + step, Key: parcel, Body: []byte(step)})
		}
	}
	// A batch goes to one consumer, so BatchByKey keeps different keys in different batches.
	publisher := &pulsar.Publisher{Broker: broker, Topic: events, Batch: 10, BatchByKey: true}
	if err := publisher.Publish(ctx, msgs...); err != nil {
		return err
	}
	if err := program.RunUntilFinished(ctx, a, len(msgs)); err != nil {
		return err
	}
	for _, parcel := range parcels {
		fmt.Fprintf(out, "%s: %s\n", parcel, strings.Join(log.steps[parcel], ", "))
	}
	return nil
}

// journeys records the steps of each parcel in the order of delivery.
type journeys struct {
	out io.Writer

	mu    sync.Mutex // guards steps
	steps map[string][]string
}

func (j *journeys) note(clerk, parcel, step string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	fmt.Fprintf(j.out, "%s: the %s is %s\n", clerk, parcel, step)
	if slices.Contains(j.steps[parcel], step) {
		return // a message may be delivered twice
	}
	j.steps[parcel] = append(j.steps[parcel], step)
}
