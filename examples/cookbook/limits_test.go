package cookbook

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func Example_rateLimitPerCustomer() {
	ctx, stop := context.WithCancel(context.Background())
	db, err := sqlite.Open("limits.db", sqlite.Options{})
	if err != nil {
		panic(err)
	}
	calls, ctl := db.Queue(sqlq.Standard("jobs", "calls")), control.New(db, control.Options{})
	backlog := append(slices.Repeat([]settle.Message{{Key: "ann"}}, 1000), settle.Message{Key: "bob"})
	hourly := control.Limit{By: control.ByKey, Rate: 1.0 / 3600}
	if err := errors.Join(calls.CreateTable(ctx), ctl.CreateTable(ctx), ctl.SetLimit(ctx, "jobs/calls", hourly), calls.Publish(ctx, backlog...)); err != nil {
		panic(err)
	}
	rt := &settle.Runtime{Control: ctl}
	rt.Handle(calls, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if fmt.Println("calling for", d.Key); d.Key == "bob" {
			stop()
		}
		return settle.Ack()
	}, settle.Options{MaxAttempts: 5, DeadLetter: "calls.dead"})
	fmt.Println("ended:", rt.Run(ctx))
	// Output:
	// calling for ann
	// calling for bob
	// ended: <nil>
}
