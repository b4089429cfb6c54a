package cookbook

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
)

func Example_redrive() {
	orders := new(settlemem.Broker).Queue("orders")
	serve := func(handler func(*settle.Delivery) settle.Outcome) {
		ctx, stop := context.WithCancel(context.Background())
		rt := &settle.Runtime{}
		rt.Handle(orders, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			stop() // a new version is deployed
			return handler(d)
		}, settle.Options{MaxAttempts: 5, DeadLetter: "orders.dead"})
		fmt.Println("ended:", rt.Run(ctx))
	}
	if err := orders.Publish(context.Background(), settle.Message{Body: []byte("30 CHF")}); err != nil {
		panic(err)
	}
	serve(func(*settle.Delivery) settle.Outcome { return settle.DeadLetter(errors.New("unknown currency")) })
	sent, err := deadletter.Redrive(context.Background(), orders.DeadLetters("orders.dead"), deadletter.Filter{Cause: "currency"}, deadletter.Options{})
	fmt.Println(sent.Done, "redriven:", err)
	serve(func(d *settle.Delivery) settle.Outcome {
		fmt.Printf("an order of %s\n", d.Body)
		return settle.Ack()
	})
	// Output:
	// ended: <nil>
	// 1 redriven: <nil>
	// an order of 30 CHF
	// ended: <nil>
}
