package cookbook

import (
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func Example_typedMessages() {
	ctx, stop := context.WithCancel(context.Background())
	type order struct {
		Customer string
		Cents    int
	}
	orders := new(settlemem.Broker).Queue("orders")
	a := app.NewWithoutDB(app.Config{})
	a.Consume(orders, 1, settle.JSON(func(_ context.Context, o order, _ *settle.Delivery) settle.Outcome {
		fmt.Printf("%s pays %d.%02d\n", o.Customer, o.Cents/100, o.Cents%100)
		stop()
		return settle.Ack()
	})) // invalid JSON is dead-lettered immediately
	if err := settle.PublishJSON(ctx, orders, order{"ann", 3050}, settle.Message{ID: "order-1"}); err != nil {
		panic(err)
	}
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// ann pays 30.50
	// ended: <nil>
}
