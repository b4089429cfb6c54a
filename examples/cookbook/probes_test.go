package cookbook

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func Example_probes() {
	ctx, stop := context.WithCancel(context.Background())
	a := app.NewWithoutDB(app.Config{})
	a.Consume(new(settlemem.Broker).Queue("emails"), 8, func(context.Context, *settle.Delivery) settle.Outcome {
		return settle.Ack()
	})

	inside := httptest.NewServer(a.Health()) // in your service: http.ListenAndServe(":8081", a.Health())
	defer inside.Close()
	go func() { // Kubernetes
		for {
			if answer, err := http.Get(inside.URL + "/readyz"); err == nil && answer.StatusCode == http.StatusOK {
				fmt.Println("ready")
				stop()
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}()
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// ready
	// ended: <nil>
}
