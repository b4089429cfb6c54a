package cookbook

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func Example_batches() {
	ctx, stop := context.WithCancel(context.Background())
	clicks := new(settlemem.Broker).Queue("clicks")
	if err := clicks.Publish(ctx, settle.Message{ID: "1"}, settle.Message{ID: "2"}, settle.Message{ID: "3"}); err != nil {
		panic(err)
	}
	options := settle.JobOptions(1, "clicks.dead") // set by hand, because the app has no batch handlers
	options.Timeout = time.Minute
	options.BatchSize = 500
	options.BatchWait = time.Second
	a := app.NewWithoutDB(app.Config{})
	a.Runtime.HandleBatch(clicks, func(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
		fmt.Println(len(batch), "clicks saved in one statement") // if it fails, return settle.Retry(err) for each
		stop()
		return slices.Repeat([]settle.Outcome{settle.Ack()}, len(batch)) // one for each message
	}, options)
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// 3 clicks saved in one statement
	// ended: <nil>
}
