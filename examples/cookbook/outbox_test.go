package cookbook

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func Example_consumeWriteAndPublish() {
	ctx, stop := context.WithCancel(context.Background())
	db, err := sqlite.Open("receipts.db", sqlite.Options{})
	if err != nil {
		panic(err)
	}
	booked := inbox.New(db, inbox.Options{Consumer: "booking"})
	events := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Observe: func(e outbox.Event) { fmt.Println("receipt", e.Kind); stop() }})
	payments := new(settlemem.Broker).Queue("payments") // in your service: RabbitMQ or Pulsar
	if err := errors.Join(booked.CreateTable(ctx), events.CreateTable(ctx), payments.Publish(ctx, settle.Message{ID: "7"})); err != nil {
		panic(err)
	}
	go (&outbox.Relay{Box: events, Publisher: payments, Done: outbox.OnConfirm}).Run(ctx) // sends committed records
	rt := &settle.Runtime{}
	booked.Handle(rt, payments, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		err := events.Record(ctx, sqlite.Tx(tx), settle.Message{To: "receipts", Body: d.Body}) // add your own writes to tx
		return settle.Backoff{}.Outcome(d.Attempt, err)                                        // an Ack commits all
	}, settle.Options{MaxAttempts: 5, DeadLetter: "payments.dead", Timeout: time.Minute})
	fmt.Println("ended:", rt.Run(ctx))
	// Output:
	// receipt sent
	// ended: <nil>
}
