package cookbook

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func Example_timeout() {
	ctx, stop := context.WithCancel(context.Background())
	pages := new(settlemem.Broker).Queue("pages")
	fetch := func(ctx context.Context, d *settle.Delivery) error {
		if d.Attempt == 1 {
			<-ctx.Done() // a server that never answers: pass ctx to every call
			fmt.Println("attempt 1:", ctx.Err())
			return ctx.Err()
		}
		fmt.Println("attempt 2: done")
		stop()
		return nil
	}
	a := app.NewWithoutDB(app.Config{})
	handler := settle.FromError(fetch, settle.Backoff{Base: 50 * time.Millisecond})
	a.Consume(pages, 1, handler, app.With(settle.Options{Timeout: 100 * time.Millisecond}))
	if err := pages.Publish(ctx, settle.Message{Body: []byte("https://example.com")}); err != nil {
		panic(err)
	}
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// attempt 1: context deadline exceeded
	// attempt 2: done
	// ended: <nil>
}
