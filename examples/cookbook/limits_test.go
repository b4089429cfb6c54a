package cookbook

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/time/rate"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

func TestRateLimit_BusyCustomerDoesNotDelayOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // uses fake time
		broker, began := &settlemem.Broker{Delay: settle.DelayBySource}, time.Now() // in your service: a table, or RabbitMQ with WaitQueue
		calls, all, last := broker.Queue("calls"), rate.NewLimiter(100, 1), make(map[string]time.Duration)
		rt := &settle.Runtime{}
		rt.Handle(calls, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			if err := all.Wait(ctx); err != nil {
				return settle.Retry(err)
			}
			last[d.Key] = time.Since(began)
			return settle.Ack()
		}, settle.Options{MaxAttempts: 10, DeadLetter: "calls.dead", Middleware: []settle.Middleware{eachCustomer(2)}})
		go func() { _ = rt.Run(t.Context()) }()
		if err := calls.Publish(t.Context(), append(slices.Repeat([]settle.Message{{Key: "ann"}}, 1000), settle.Message{Key: "bob"})...); err != nil {
			t.Fatal(err)
		}
		if err := calls.WaitEmpty(t.Context()); err != nil || last["bob"] > time.Second || last["ann"].Round(time.Second) != 500*time.Second {
			t.Error("bob waits for ann, or she has more than two calls a second:", last, err)
		}
	})
}
