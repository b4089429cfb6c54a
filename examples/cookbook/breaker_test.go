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

func Example_circuitBreaker() {
	ctx, stop := context.WithCancel(context.Background())
	payments := new(settlemem.Broker).Queue("payments")
	if err := payments.Publish(ctx, settle.Message{Body: []byte("30 EUR")}); err != nil {
		panic(err)
	}
	breaker := settle.Breaker{After: 2, Pause: 100 * time.Millisecond} // use seconds in production
	a := app.NewWithoutDB(app.Config{})
	a.Consume(payments, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt < 4 {
			fmt.Println("the bank is unavailable")
			return settle.Retry(errors.New("the bank is unavailable"))
		}
		fmt.Printf("%s paid\n", d.Body)
		stop()
		return settle.Ack()
	}, app.With(settle.Options{Breaker: breaker, Backoff: settle.Backoff{Base: 10 * time.Millisecond}}))
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// the bank is unavailable
	// the bank is unavailable
	// the bank is unavailable
	// 30 EUR paid
	// ended: <nil>
}
