package cookbook

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func Example_migrate() {
	ctx := context.Background()
	db, err := sqlite.Open("upgraded.db", sqlite.Options{})
	if err != nil {
		panic(err)
	}
	jobs := db.Queue(sqlq.Standard("jobs", "emails"))
	created := jobs.CreateTable(ctx)
	_, err = db.SQL().ExecContext(ctx, "ALTER TABLE jobs DROP COLUMN expires_at") // simulates an older release
	if err := errors.Join(created, err); err != nil {
		panic(err)
	}
	missing, err := jobs.Diff(ctx)
	fmt.Print(missing, err, "\n")
	if _, err := db.SQL().ExecContext(ctx, missing); err != nil { // better: put it into your next migration
		panic(err)
	}
	missing, err = jobs.Diff(ctx)
	fmt.Println(missing == "", err)
	// Output:
	// ALTER TABLE "jobs" ADD COLUMN "expires_at" INTEGER;
	// <nil>
	// true <nil>
}
