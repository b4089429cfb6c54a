package deadletter_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
)

// failedOrders returns a dead-letter queue with three orders.
func failedOrders(ctx context.Context) deadletter.Queue {
	orders := new(settlemem.Broker).Queue("orders")
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	sub := rt.Handle(orders, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if bytes.Contains(d.Body, []byte("test")) {
			return settle.DeadLetter(errors.New("unknown customer"))
		}
		return settle.DeadLetter(errors.New("timeout"))
	}, settle.Options{Workers: 1, DeadLetter: "orders.dead"})
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	published := orders.Publish(ctx,
		settle.Message{Body: []byte("order for Ann")},
		settle.Message{Body: []byte("test order")},
		settle.Message{Body: []byte("order for Bob")})
	dead, err := deadletter.Of(sub)
	if err := errors.Join(err, published, orders.WaitEmpty(ctx), rt.Shutdown(ctx), <-done); err != nil {
		log.Fatal(err)
	}
	return dead
}

// Page through a dead-letter queue, reading only the start of each body.
func ExampleList() {
	ctx := context.Background()
	dead := failedOrders(ctx)

	query := deadletter.Query{Limit: 2, Preview: 5}
	for {
		letters, next, err := deadletter.List(ctx, dead, query)
		if err != nil {
			log.Fatal(err)
		}
		for _, l := range letters {
			fmt.Printf("%s: %q of %d bytes\n", l.Cause, l.Message.Body, l.Size)
		}
		if next == "" {
			break
		}
		query.After = next
	}
	// Output:
	// timeout: "order" of 13 bytes
	// unknown customer: "test " of 10 bytes
	// timeout: "order" of 13 bytes
}

// Redrive the dead letters of one cause, after a dry run.
func ExampleRedrive() {
	ctx := context.Background()
	dead := failedOrders(ctx)

	for _, dryRun := range []bool{true, false} {
		result, err := deadletter.Redrive(ctx, dead, deadletter.Filter{Cause: "timeout"}, deadletter.Options{DryRun: dryRun})
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("dry run %t: %d done, %d failed\n", dryRun, result.Done, result.Refused)
	}
	// Output:
	// dry run true: 2 done, 0 failed
	// dry run false: 2 done, 0 failed
}

// Delete by a condition that the other fields of Filter cannot express.
func ExampleDelete() {
	ctx := context.Background()
	dead := failedOrders(ctx)

	tests := deadletter.Filter{Only: func(l *deadletter.Letter) bool { return bytes.HasPrefix(l.Message.Body, []byte("test")) }}
	result, err := deadletter.Delete(ctx, dead, tests, deadletter.Options{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(result.Done, "deleted")
	// Output: 1 deleted
}
