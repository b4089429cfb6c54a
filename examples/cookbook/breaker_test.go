package cookbook

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

func Example_circuitBreaker() {
	ctx, stop := context.WithCancel(context.Background())
	payments := new(settlemem.Broker).Queue("payments")
	if err := payments.Publish(ctx, settle.Message{Body: []byte("30 EUR")}); err != nil {
		panic(err)
	}
	rt := &settle.Runtime{}
	rt.Handle(payments, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt < 4 {
			fmt.Println("the bank is unavailable")
			return settle.Retry(errors.New("the bank is unavailable"))
		}
		fmt.Printf("%s paid\n", d.Body)
		stop()
		return settle.Ack()
	}, settle.Options{
		MaxAttempts: 10, DeadLetter: "payments.dead",
		Breaker: settle.Breaker{After: 2, Pause: 100 * time.Millisecond}, // use seconds in production
	})
	fmt.Println("ended:", rt.Run(ctx))
	// Output:
	// the bank is unavailable
	// the bank is unavailable
	// the bank is unavailable
	// 30 EUR paid
	// ended: <nil>
}
