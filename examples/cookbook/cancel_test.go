package cookbook

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func Example_cancel() {
	ctx := context.Background()
	db, err := sqlite.Open("baskets.db", sqlite.Options{})
	if err != nil {
		panic(err)
	}
	a := app.New(db, app.Config{})
	reminders := a.EnqueueOnly("reminders")
	reminder := settle.Message{Delay: 24 * time.Hour, Unique: settle.Unique{Key: "basket-7"}}
	if err := errors.Join(a.Migrate(ctx), reminders.Publish(ctx, reminder)); err != nil {
		panic(err)
	}
	found, err := reminders.GetUnique(ctx, "basket-7")
	if err != nil {
		panic(err)
	}
	fmt.Println("due in", time.Until(found.Due).Round(time.Hour))
	fmt.Println("cancelled:", reminders.Cancel(ctx, found.ID)) // the basket is paid
	// Output:
	// due in 24h0m0s
	// cancelled: <nil>
}
