// Command rabbit-publish publishes with confirms. Publish returns when the server has confirmed
// every message, or reports which ones failed.
//
//	go run ./examples/rabbit-publish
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
	events = "settle-example.events"
	paid   = "settle-example.events.paid"
)

func main() { rabbitserver.Main("rabbit-publish", run) }

func run(ctx context.Context, broker *rabbit.Broker, out io.Writer) error {
	err := broker.Declare(ctx, rabbit.Topology{
		Exchanges: []rabbit.Exchange{{Name: events, Kind: rabbit.Topic}},
		// The server deletes the queue a minute after the example exits.
		Queues:   []rabbit.Queue{{Name: paid, Expires: time.Minute}},
		Bindings: []rabbit.Binding{{Exchange: events, Queue: paid, Key: "*.paid"}},
	})
	if err != nil {
		return err
	}
	// Without a deadline, Publish waits indefinitely for a server that is down or blocked.
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	publisher := &rabbit.Publisher{Broker: broker, Exchange: events}

	// The messages of one call are pipelined.
	batch := make([]settle.Message, 1000)
	for i := range batch {
		batch[i] = settle.Message{To: "invoice.paid", Body: fmt.Append(nil, i)}
	}
	if err := publisher.Publish(ctx, batch...); err != nil {
		return err
	}
	fmt.Fprintf(out, "%d messages confirmed\n", len(batch))

	// No binding matches the second message: it is returned, and the others are confirmed.
	three := []settle.Message{
		{ID: "first", To: "order.paid"}, {ID: "second", To: "order.cancelled"}, {ID: "third", To: "order.paid"},
	}
	for i, err := range settle.PublishErrors(publisher.Publish(ctx, three...), len(three)) {
		switch {
		case err == nil:
			fmt.Fprintf(out, "%s confirmed\n", three[i].ID)
		case errors.Is(err, settle.ErrUnroutable):
			fmt.Fprintf(out, "%s reached no queue\n", three[i].ID)
		default:
			return err
		}
	}

	// DropUnroutable is for messages that may have no subscriber.
	optional := &rabbit.Publisher{Broker: broker, Exchange: events, DropUnroutable: true}
	if err := optional.Publish(ctx, settle.Message{ID: "fourth", To: "order.cancelled"}); err != nil {
		return err
	}
	fmt.Fprintln(out, "fourth dropped without an error")
	return nil
}
