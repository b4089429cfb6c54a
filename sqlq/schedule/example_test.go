package schedule_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

// Invoices are enqueued on weekdays at 6:30 Berlin time, and a price refresh goes to a broker every
// 15 minutes. Every process of the service runs this code.
func Example() {
	ctx := context.Background()
	db, err := postgres.Open("postgres://localhost/app", postgres.Options{})
	if err != nil {
		log.Fatal(err)
	}
	a := app.New(db, app.Config{})
	invoices := a.EnqueueOnly("invoices")                              // or a.Queue, to also run its jobs
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{}) // whose relay sends to RabbitMQ or Pulsar

	sendInvoices := job.Define[struct{}]("invoices.send")
	a.Schedule("invoices", schedule.Cron("30 6 * * mon-fri", "Europe/Berlin"), invoices, sendInvoices.Periodic(nil))
	err = a.Scheduler.Add(schedule.Entry{ // has more settings than a.Schedule
		Name: "prices", When: schedule.Every(15 * time.Minute), To: box, Missed: schedule.MissedNone,
		Message: func(time.Time) settle.Message {
			return settle.Message{To: "prices.refresh", Unique: settle.Unique{Key: "refresh"}} // prevents overlapping runs
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	if err := a.Migrate(ctx, box.Migrations()); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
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
