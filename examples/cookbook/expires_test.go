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

func Example_expiry() {
	ctx, stop := context.WithCancel(context.Background())
	codes := new(settlemem.Broker).Queue("codes")
	first := codes.Publish(ctx, settle.Message{Body: []byte("code 1"), Expires: 50 * time.Millisecond})
	time.Sleep(100 * time.Millisecond) // no consumer is running yet
	second := codes.Publish(ctx, settle.Message{Body: []byte("code 2"), Expires: 10 * time.Minute})
	if err := errors.Join(first, second); err != nil {
		panic(err)
	}
	a := app.NewWithoutDB(app.Config{})
	a.Consume(codes, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("%s is sent\n", d.Body)
		stop()
		return settle.Ack()
	})
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// code 2 is sent
	// ended: <nil>
}
