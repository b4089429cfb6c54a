package cookbook

import (
	"context"
	"fmt"
	"os/signal"
	"syscall"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func Example_gracefulShutdown() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT) // from Kubernetes and systemd; from Ctrl+C
	context.AfterFunc(ctx, stop)                                                             // a second Ctrl+C exits immediately
	parcels := new(settlemem.Broker).Queue("parcels")
	if err := parcels.Publish(ctx, settle.Message{Body: []byte("parcel 7")}); err != nil {
		panic(err)
	}
	a := app.NewWithoutDB(app.Config{})
	a.Runtime.DrainTimeout = 20 * time.Second
	a.Consume(parcels, 8, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		stop() // the same as SIGTERM
		select {
		case <-time.After(200 * time.Millisecond): // the work
			fmt.Printf("%s: packed\n", d.Body)
			return settle.Ack()
		case <-ctx.Done(): // DrainTimeout has passed: another process gets the message
			return settle.Retry(context.Cause(ctx))
		}
	})
	fmt.Println("ended:", a.Run(ctx)) // until the signal, and then until all work is done
	// Output:
	// parcel 7: packed
	// ended: <nil>
}
