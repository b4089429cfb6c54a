package cookbook

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func Example_archive() {
	ctx, stop := context.WithCancel(context.Background())
	db, err := sqlite.Open("invoices.db", sqlite.Options{})
	if err != nil {
		panic(err)
	}
	table := sqlq.Standard("jobs", "")
	table.Events = map[string][]string{"archived": {
		"INSERT INTO archive (body, reason) SELECT payload, :reason FROM jobs WHERE id = :id",
		"DELETE FROM jobs WHERE id = :id",
	}}
	a := app.New(db, app.Config{Table: table})
	invoices := a.Queue("invoices", 1)
	_, err = db.SQL().ExecContext(ctx, "CREATE TABLE IF NOT EXISTS archive (body BLOB, reason TEXT)")
	if err := errors.Join(err, a.Migrate(ctx), invoices.Publish(ctx, settle.Message{Body: []byte("30 EUR")})); err != nil {
		panic(err)
	}
	a.Router.Untyped = func(context.Context, *settle.Delivery) settle.Outcome {
		stop()
		return settle.Event("archived", settle.Args{"reason": "paid"})
	}
	fmt.Println(a.Run(ctx), a.Runtime.Status()[0].Counts.Events)
	// Output: <nil> map[archived:1]
}
