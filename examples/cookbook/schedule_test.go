package cookbook

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func Example_periodicJob() {
	ctx, stop := context.WithCancel(context.Background())
	db, err := sqlite.Open("times.db", sqlite.Options{})
	if err != nil {
		panic(err)
	}
	a := app.New(db, app.Config{})
	refresh := job.Define[struct{}]("prices.refresh")
	refresh.Work(a.Router, func(context.Context, struct{}, *settle.Delivery) error {
		fmt.Println("time for new prices")
		stop()
		return nil
	})
	prices := a.Queue("prices", 1)
	when := schedule.Every(time.Second) // or schedule.Cron("30 6 * * mon-fri", "Europe/Berlin")
	a.Schedule("prices", when, prices, refresh.Periodic(nil, job.Unique("all")))
	if err := a.Migrate(ctx); err != nil {
		panic(err)
	}
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// time for new prices
	// ended: <nil>
}
