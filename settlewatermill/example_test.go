package settlewatermill_test

import (
	"context"
	"fmt"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settlewatermill"
)

func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	orders := new(settlemem.Broker).Queue("orders")
	publisher := &settlewatermill.Publisher{To: orders}
	if err := publisher.Publish("orders", message.NewMessage("order-7", []byte("two books"))); err != nil {
		panic(err)
	}

	ship := func(msg *message.Message) error {
		fmt.Printf("%s: %s, attempt %d\n", msg.UUID, msg.Payload, settlewatermill.Delivery(msg).Attempt)
		stop() // ends this example
		return nil
	}
	rt := &settle.Runtime{}
	rt.Handle(orders, settlewatermill.Handler(ship), settle.Options{MaxAttempts: 5, DeadLetter: "orders.dead"})
	if err := rt.Run(ctx); err != nil {
		panic(err)
	}
	// Output: order-7: two books, attempt 1
}
