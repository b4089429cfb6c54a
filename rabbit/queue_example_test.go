package rabbit_test

import (
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
)

// This consumer handles one message at a time across all its instances, in order, also during a
// rolling deploy.
func ExampleQuorumQueue_singleActiveConsumer() {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://guest:guest@localhost:5672/"}})
	if err != nil {
		log.Fatal(err)
	}
	ledger := &rabbit.QuorumQueue{
		Broker: broker, Queue: "ledger", DeclareTopology: true,
		Settings: rabbit.Queue{SingleActiveConsumer: true},
	}
	rt := &settle.Runtime{DrainTimeout: time.Minute}
	rt.Handle(ledger, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		log.Printf("booking %s", d.Body)
		return settle.Ack()
	}, settle.Options{Workers: 1, MaxAttempts: 5, DeadLetter: "ledger.dead"})

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl+C exits immediately
	// Close the broker only after Run has returned the prefetched messages.
	if err := errors.Join(rt.Run(ctx), broker.Close(context.Background())); err != nil {
		log.Print(err)
	}
}
