package main

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

func init() {
	features = append(features, writeExpiring, writeInbox, writeSchedules)
	tables = append(tables, "inbox", "schedules")
}

func writeExpiring() {
	expiring, expired := message("expiring"), message("expired")
	expiring.Expires, expired.Expires = century, time.Second
	check(group("main").Publish(ctx, expiring, expired))
}

func writeInbox() {
	if d, ok := db.(*postgres.DB); ok {
		mark(inbox.New(d, inbox.Options{Consumer: "billing"}))
	} else {
		mark(inbox.New(db.(inbox.DB[*sql.Tx]), inbox.Options{Consumer: "billing"}))
	}
}

func mark[T any](box *inbox.Box[T]) {
	fmt.Println(box.Schema())
	check(box.CreateTable(ctx))
	d := db.Database()
	check(d.Transact(ctx, d.DB, func(tx engine.Execer) error {
		_, err := box.MarkIn(ctx, tx, &settle.Delivery{ID: "payment-1"})
		return err
	}))
}

func writeSchedules() {
	running, stop := context.WithTimeout(ctx, 3*time.Second)
	defer stop()
	entry := func(name string, when schedule.When) schedule.Entry {
		return schedule.Entry{
			Name: name, When: when, To: group(name).(schedule.Target), Missed: schedule.MissedAll,
			Message: func(at time.Time) settle.Message { return settle.Message{Body: fmt.Append(nil, at.Unix())} },
		}
	}
	s := &schedule.Scheduler{DB: db, Entries: []schedule.Entry{
		entry("seconds", schedule.Every(time.Second)),
		entry("minutes", schedule.Cron("* * * * mon-sat,sun", "Europe/Berlin")),
	}}
	fmt.Println(s.Schema())
	check(s.CreateTable(ctx))
	check(s.Run(running))
}
