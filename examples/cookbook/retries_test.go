package cookbook

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func Example_retry() {
	ctx, stop := context.WithCancel(context.Background())
	emails := new(settlemem.Broker).Queue("emails") // in your service: RabbitMQ, Pulsar or a table
	send := func(_ context.Context, d *settle.Delivery) error {
		fmt.Printf("attempt %d for %s\n", d.Attempt, d.Body)
		if d.Attempt < 3 {
			return errors.New("the mail server is busy") // retried; settle.Permanent(err) would dead-letter
		}
		stop() // ends this example
		return nil
	}
	backoff := settle.Backoff{Base: 50 * time.Millisecond, Max: time.Hour} // a random delay of up to 50 ms, 100 ms, 200 ms, ...
	a := app.NewWithoutDB(app.Config{})
	a.Consume(emails, 1, settle.FromError(send, backoff), app.With(settle.Options{MaxAttempts: 10}))
	if err := emails.Publish(ctx, settle.Message{Body: []byte("ann")}); err != nil {
		panic(err)
	}
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// attempt 1 for ann
	// attempt 2 for ann
	// attempt 3 for ann
	// ended: <nil>
}
