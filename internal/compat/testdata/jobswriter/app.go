// Command jobswriter lets the app of a released commit consume from a broker's Jobs, and prints what the
// broker then holds as JSON. It is built with ../brokerwriter/main.go and ../brokerdump. See
// ../generate.sh.
package main

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
)

const century = 100 * 365 * 24 * time.Hour

// runApp consumes src with the app's defaults. Once src is open, it calls opened and publishes the
// messages "retried", "backing-off" and "dead". It returns when each has failed once. The first two
// then wait for shortDelay and longDelay.
func runApp(src settle.Source, p settle.Publisher, shortDelay, longDelay time.Duration, opened func()) {
	outcomes := map[string]settle.Outcome{
		"retried":     settle.RetryAfter(shortDelay, errTimeout),
		"backing-off": settle.RetryAfter(longDelay, errTimeout),
		"dead":        settle.DeadLetter(errors.New("card declined")),
	}
	a := app.NewWithoutDB(app.Config{})
	sub := a.Consume(src, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		return outcomes[string(d.Body)]
	})
	running, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		check(sub.WaitOpen(ctx))
		opened()
		check(p.Publish(ctx, message("backing-off"), message("retried"), message("dead")))
		for {
			if counts := sub.Status().Counts; counts.Retry == 2 && counts.DeadLetter == 1 {
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}()
	check(a.Run(running))
}
