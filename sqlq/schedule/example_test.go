package schedule_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

// Invoices are enqueued on weekdays at 6:30 Berlin time, and a price refresh goes to a broker every
// 15 minutes. Every process of the service runs this code.
func ExampleScheduler() {
	ctx := context.Background()
	db, err := postgres.Open("postgres://localhost/app", postgres.Options{})
	if err != nil {
		log.Fatal(err)
	}
	invoices := db.Queue(sqlq.Standard("jobs", "invoices"))
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{}) // whose relay sends to RabbitMQ or Pulsar

	scheduler := &schedule.Scheduler{DB: db, Entries: []schedule.Entry{
		{
			Name: "invoices", When: schedule.Cron("30 6 * * mon-fri", "Europe/Berlin"), To: invoices,
			Message: func(at time.Time) settle.Message {
				return settle.Message{Body: []byte(at.Format(time.DateOnly))}
			},
		},
		{
			Name: "prices", When: schedule.Every(15 * time.Minute), To: box, Missed: schedule.MissedNone,
			Message: func(time.Time) settle.Message {
				return settle.Message{To: "prices.refresh", Unique: settle.Unique{Key: "refresh"}} // prevents overlapping runs
			},
		},
	}}
	if err := scheduler.CreateTable(ctx); err != nil {
		log.Fatal(err)
	}
	if err := scheduler.Run(ctx); err != nil { // alongside Runtime.Run, until ctx ends
		log.Fatal(err)
	}
}

// Next shows when an expression will run.
func ExampleCron() {
	when := schedule.Cron("0 6 * * fri#L", "UTC") // 6:00 on the last Friday of the month
	at := time.Date(2027, time.January, 1, 0, 0, 0, 0, time.UTC)
	for range 2 {
		at = when.Next(at)
		fmt.Println(at.Format(time.RFC1123))
	}
	// Output:
	// Fri, 29 Jan 2027 06:00:00 UTC
	// Fri, 26 Feb 2027 06:00:00 UTC
}
