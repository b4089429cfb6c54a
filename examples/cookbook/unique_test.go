package cookbook

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func Example_uniqueJob() {
	ctx, stop := context.WithCancel(context.Background())
	reports := new(settlemem.Broker).Queue("reports") // in your service: a queue table or an outbox
	for range 3 {                                     // a user presses the button three times
		report := settle.Message{Body: []byte("ann"), Unique: settle.Unique{Key: "ann", Tell: true}}
		switch err := reports.Publish(ctx, report); {
		case errors.Is(err, settle.ErrDuplicate): // without Tell there is no error
			fmt.Println("already enqueued")
		case err != nil:
			panic(err)
		}
	}
	a := app.NewWithoutDB(app.Config{})
	a.Consume(reports, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("a report for %s\n", d.Body)
		stop()
		return settle.Ack()
	})
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// already enqueued
	// already enqueued
	// a report for ann
	// ended: <nil>
}
