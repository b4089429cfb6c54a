package main

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/outbox"
)

func init() {
	features = append(features, writeReceipts)
	tables = append(tables, "events", "events_relay", "events_receipts")
}

// writeReceipts leaves a record that the queue billing has processed, and an unsent nil and empty body.
func writeReceipts() {
	box := outbox.New(db, outbox.Standard("events"), outbox.Options{})
	fmt.Println(must(box.Schema(ctx)))
	check(box.CreateTable(ctx))
	check(box.Publisher().Publish(ctx, settle.Message{ID: "order-1", Body: []byte("processed")}))
	billing := new(settlemem.Broker).Queue("billing")
	running, stop := context.WithCancel(ctx)
	defer stop()
	var rt settle.Runtime
	rt.Add(&outbox.Relay{Box: box, Publisher: billing, Done: outbox.OnMark, Pause: time.Minute})
	rt.Handle(billing, func(context.Context, *settle.Delivery) settle.Outcome {
		stop()
		return settle.Ack()
	}, settle.Options{Middleware: []settle.Middleware{box.Middleware()}})
	check(rt.Run(running))
	check(box.Publisher().Publish(ctx, settle.Message{Key: "nil"}, settle.Message{Key: "empty", Body: []byte{}}))
}
