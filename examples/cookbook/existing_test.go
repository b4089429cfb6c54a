package cookbook

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func Example_existingTable() {
	ctx, stop := context.WithCancel(context.Background())
	db, err := sqlite.Open("old.db", sqlite.Options{})
	if err != nil {
		panic(err)
	}
	if _, err := db.SQL().ExecContext(ctx, `CREATE TABLE IF NOT EXISTS mails (mail_id INTEGER PRIMARY KEY, receiver TEXT, state TEXT, tries INTEGER, due INTEGER, busy_till INTEGER);
		INSERT INTO mails (receiver, state) VALUES ('ann', 'new')`); err != nil {
		panic(err)
	}
	mails := db.Queue(sqlq.Table{
		Name: "mails", ID: "mail_id", Payload: "receiver", Attempt: "tries", RetryAfter: "due", LockedUntil: "busy_till",
		Group: "state", GroupValue: "new", Form: sqlq.Lease{For: time.Minute},
	})
	a := app.NewWithoutDB(app.Config{}) // or app.New, if the service also has jobs
	a.Consume(mails, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("a mail for %s\n", d.Body)
		stop()
		return settle.Ack()
	}, app.With(settle.Options{DeadLetter: "failed"})) // dead-lettering sets state to "failed"
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// a mail for ann
	// ended: <nil>
}
