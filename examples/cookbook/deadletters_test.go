package cookbook

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
)

func Example_redrive() {
	orders := new(settlemem.Broker).Queue("orders")
	serve := func(handler func(*settle.Delivery) settle.Outcome) {
		ctx, stop := context.WithCancel(context.Background())
		a := app.NewWithoutDB(app.Config{})
		a.Consume(orders, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			stop() // a new version is deployed
			return handler(d)
		})
		fmt.Println("ended:", a.Run(ctx))
	}
	fmt.Println("published:", orders.Publish(context.Background(), settle.Message{Body: []byte("30 CHF")}))
	serve(func(*settle.Delivery) settle.Outcome { return settle.DeadLetter(errors.New("unknown currency")) })
	sent, err := deadletter.Redrive(context.Background(), orders.DeadLetters("orders.dead"), deadletter.Filter{Cause: "currency"}, deadletter.Options{})
	fmt.Println(sent.Done, "redriven:", err)
	serve(func(d *settle.Delivery) settle.Outcome {
		fmt.Printf("an order of %s\n", d.Body)
		return settle.Ack()
	})
	// Output:
	// published: <nil>
	// ended: <nil>
	// 1 redriven: <nil>
	// an order of 30 CHF
	// ended: <nil>
}
