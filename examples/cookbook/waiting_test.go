package cookbook

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func Example_queueDepth() {
	ctx := context.Background()
	emails := new(settlemem.Broker).Queue("emails")
	a := app.NewWithoutDB(app.Config{})
	sub := a.Consume(emails, 8, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })
	if err := emails.Publish(ctx, settle.Message{}, settle.Message{}, settle.Message{Delay: time.Hour}); err != nil {
		panic(err)
	}
	depth, err := sub.Depth(ctx) // a field is nil if the backend does not report it
	if err != nil {
		panic(err)
	}
	fmt.Println(*depth.Ready, "ready,", *depth.Delayed, "delayed,", *depth.Dead, "dead")
	// Output:
	// 2 ready, 1 delayed, 0 dead
}
