package cookbook

import (
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func Example_jobInTransaction() {
	check := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	ctx := context.Background()
	db, err := sqlite.Open("customers.db", sqlite.Options{})
	check(err)
	emails := db.Queue(sqlq.Standard("jobs", "emails"))
	check(emails.CreateTable(ctx))

	tx, err := db.SQL().BeginTx(ctx, nil)
	check(err)
	_, err = tx.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS customer (email TEXT); INSERT INTO customer VALUES ('ann@example.com')")
	check(err)
	check(emails.PublishTx(ctx, tx, settle.Message{Body: []byte("welcome, ann@example.com")}))
	check(tx.Commit()) // commits both or neither
	emails.Wake()      // consumers in this process poll immediately

	depth, err := emails.Depth(ctx, "")
	check(err)
	fmt.Println(*depth.Ready, "email to send")
	// Output:
	// 1 email to send
}
