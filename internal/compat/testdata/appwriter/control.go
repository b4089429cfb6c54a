package main

import (
	"context"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

func init() { features = append(features, writeUses, writeDebt) }

// writeUses starts a consumer with a custom dead-letter group, and one whose SQL moves finished rows to
// another group. Each leaves a uses row.
func writeUses(s *schedule.Scheduler, _ func(string) schedule.Target) {
	ctl := control.New(s.DB, control.Options{})
	exports := sqlq.Jobs("jobs", "exports")
	exports.Events = map[string][]string{"sent": {"UPDATE jobs SET queue = 'sent' WHERE id = :id"}}
	rt := &settle.Runtime{Control: ctl}
	rt.Handle(engine.NewQueue(s.DB.Database(), sqlq.Jobs("jobs", "orders")), ack, settle.Options{MaxAttempts: 3, DeadLetter: "prüfung"})
	rt.Handle(engine.NewQueue(s.DB.Database(), exports), ack, settle.Options{MaxAttempts: 3, DeadLetter: "exports.dead"})
	consumeUntil(rt, func() bool { return len(must(tablejobs.UsesOf(ctx, ctl))) == 2 })
}

// writeDebt takes three of the five tokens of a bucket that gains one token a day.
func writeDebt(s *schedule.Scheduler, _ func(string) schedule.Target) {
	ctl := control.New(s.DB, control.Options{})
	metered := new(settlemem.Broker).Queue("metered")
	check(ctl.SetLimit(ctx, "metered", control.Limit{Rate: 1.0 / (24 * 60 * 60), Burst: 5}))
	check(metered.Publish(ctx, make([]settle.Message, 3)...))
	rt := &settle.Runtime{Control: ctl}
	rt.Handle(metered, ack, settle.Options{})
	consumeUntil(rt, func() bool { return settled(rt) == 3 })
}

func ack(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }

func consumeUntil(rt *settle.Runtime, done func() bool) {
	running, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		for rt.Ready() != nil || !done() {
			time.Sleep(10 * time.Millisecond)
		}
	}()
	check(rt.Run(running))
}
