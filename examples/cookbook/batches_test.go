package cookbook

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

func Example_batches() {
	ctx, stop := context.WithCancel(context.Background())
	clicks := new(settlemem.Broker).Queue("clicks")
	if err := clicks.Publish(ctx, settle.Message{ID: "1"}, settle.Message{ID: "2"}, settle.Message{ID: "3"}); err != nil {
		panic(err)
	}
	save := func(_ context.Context, clicks []*settle.Delivery) error { // INSERT .. VALUES (..), (..), (..) ON CONFLICT DO NOTHING
		fmt.Println(len(clicks), "clicks saved in one statement")
		stop()
		return nil
	}
	rt := &settle.Runtime{}
	rt.HandleBatch(clicks, func(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
		err := save(ctx, batch)
		outcomes := make([]settle.Outcome, len(batch)) // one for each
		for i, d := range batch {
			outcomes[i] = settle.Backoff{}.Outcome(d.Attempt, err)
		}
		return outcomes
	}, settle.Options{BatchSize: 500, BatchWait: time.Second, MaxAttempts: 20, DeadLetter: "clicks.dead"})
	fmt.Println("ended:", rt.Run(ctx))
	// Output:
	// 3 clicks saved in one statement
	// ended: <nil>
}
