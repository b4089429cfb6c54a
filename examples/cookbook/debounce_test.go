package cookbook

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func Example_debounce() {
	ctx, stop := context.WithCancel(context.Background())
	indexing := new(settlemem.Broker).Queue("indexing") // in your service: a queue table
	for _, draft := range []string{"H", "Hel", "Hello"} {
		edit := settle.Message{Body: []byte(draft), Delay: 100 * time.Millisecond}
		edit.Unique = settle.Unique{Key: "document-7", Replace: true}
		if err := indexing.Publish(ctx, edit); err != nil {
			panic(err)
		}
	}
	fmt.Println("jobs:", indexing.Len())
	a := app.NewWithoutDB(app.Config{})
	a.Consume(indexing, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("indexed %q\n", d.Body)
		stop()
		return settle.Ack()
	})
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// jobs: 1
	// indexed "Hello"
	// ended: <nil>
}
