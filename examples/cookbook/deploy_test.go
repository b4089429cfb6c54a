package cookbook

import (
	"context"
	"fmt"
	"os/signal"
	"syscall"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

func Example_gracefulShutdown() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT) // from Kubernetes and systemd; from Ctrl+C
	parcels := new(settlemem.Broker).Queue("parcels")
	if err := parcels.Publish(ctx, settle.Message{Body: []byte("parcel 7")}); err != nil {
		panic(err)
	}
	rt := &settle.Runtime{DrainTimeout: 20 * time.Second}
	rt.Handle(parcels, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		stop() // the same as SIGTERM
		select {
		case <-time.After(200 * time.Millisecond): // the work
			fmt.Printf("%s: packed\n", d.Body)
			return settle.Ack()
		case <-ctx.Done(): // DrainTimeout has passed: another process gets the message
			return settle.Retry(context.Cause(ctx))
		}
	}, settle.Options{Workers: 8, MaxAttempts: 5, DeadLetter: "parcels.dead"})
	fmt.Println("ended:", rt.Run(ctx)) // until the signal, and then until all work is done
	// Output:
	// parcel 7: packed
	// ended: <nil>
}
