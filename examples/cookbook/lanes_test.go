package cookbook

import (
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func Example_oneAtATimeForEachCustomer() {
	ctx, stop := context.WithCancel(context.Background())
	orders := new(settlemem.Broker).Queue("orders")
	for _, what := range []string{"a kettle", "a cup", "a spoon"} {
		if err := orders.Publish(ctx, settle.Message{Key: "ann", Body: []byte(what)}); err != nil {
			panic(err)
		}
	}
	a := app.NewWithoutDB(app.Config{})
	a.Consume(orders, 8, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("%s orders %s\n", d.Key, d.Body)
		if string(d.Body) == "a spoon" {
			stop()
		}
		return settle.Ack()
	}, app.With(settle.Options{Lane: func(d *settle.Delivery) string { return d.Key }}))
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// ann orders a kettle
	// ann orders a cup
	// ann orders a spoon
	// ended: <nil>
}
