package cookbook

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func Example_migrate() {
	ctx := context.Background()
	db, err := sqlite.Open("upgraded.db", sqlite.Options{})
	if err != nil {
		panic(err)
	}
	a := app.New(db, app.Config{})
	jobs := a.EnqueueOnly("emails")
	created := a.Migrate(ctx)
	_, err = db.SQL().ExecContext(ctx, "ALTER TABLE jobs DROP COLUMN expires_at") // simulates an older release
	if err := errors.Join(created, err); err != nil {
		panic(err)
	}
	missing, err := jobs.Diff(ctx)
	fmt.Print(missing, err, "\n")
	if _, err := db.SQL().ExecContext(ctx, missing); err != nil { // for your migration tool; or call a.Migrate
		panic(err)
	}
	missing, err = jobs.Diff(ctx)
	fmt.Println(missing == "", err)
	// Output:
	// ALTER TABLE "jobs" ADD COLUMN "expires_at" INTEGER;
	// <nil>
	// true <nil>
}
