package cookbook

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func Example_delayedJob() {
	ctx, stop := context.WithCancel(context.Background())
	reminders := new(settlemem.Broker).Queue("reminders")
	a := app.NewWithoutDB(app.Config{})
	a.Consume(reminders, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("%s\n", d.Body)
		if string(d.Body) == "your basket waits" {
			stop()
		}
		return settle.Ack()
	})
	if err := reminders.Publish(ctx,
		settle.Message{Body: []byte("your basket waits"), Delay: 200 * time.Millisecond}, // hours also work
		settle.Message{Body: []byte("thank you for your visit")},
	); err != nil {
		panic(err)
	}
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// thank you for your visit
	// your basket waits
	// ended: <nil>
}
