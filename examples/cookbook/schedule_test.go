package cookbook

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func Example_periodicJob() {
	ctx, stop := context.WithCancel(context.Background())
	db, err := sqlite.Open("times.db", sqlite.Options{})
	if err != nil {
		panic(err)
	}
	jobs := db.Queue(sqlq.Jobs("jobs", "timed"))
	prices := schedule.Entry{Name: "prices", When: schedule.Every(time.Second), To: jobs} // or schedule.Cron("30 6 * * mon-fri", "Europe/Berlin")
	prices.Message = func(time.Time) settle.Message { return settle.Message{Unique: settle.Unique{Key: "prices"}} }
	scheduler := &schedule.Scheduler{DB: db, Entries: []schedule.Entry{prices}}
	if err := errors.Join(jobs.CreateTable(ctx), scheduler.CreateTable(ctx)); err != nil {
		panic(err)
	}
	rt := &settle.Runtime{}
	rt.Add(scheduler) // safe to run in every process
	rt.Handle(jobs, func(context.Context, *settle.Delivery) settle.Outcome {
		fmt.Println("time for new prices")
		stop()
		return settle.Ack()
	}, settle.JobOptions(1, "timed.dead"))
	fmt.Println("ended:", rt.Run(ctx))
	// Output:
	// time for new prices
	// ended: <nil>
}
