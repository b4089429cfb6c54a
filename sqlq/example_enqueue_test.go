package sqlq_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// Enqueue returns the row id of each message and reports duplicates.
func ExampleEnqueuer() {
	dir, err := os.MkdirTemp("", "settle")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	db, err := sqlite.Open(filepath.Join(dir, "app.db"), sqlite.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	ctx := context.Background()
	reports := db.Queue(sqlq.Standard("jobs", "reports"))
	if err := reports.CreateTable(ctx); err != nil {
		log.Fatal(err)
	}
	report := settle.Message{Body: []byte("monthly"), Unique: settle.Unique{Key: "customer-7"}}
	receipts, err := reports.Enqueue(ctx, report, report)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%+v\n", receipts)
	fmt.Println("cancel:", reports.Cancel(ctx, receipts[0].ID))
	// Output:
	// [{ID:1 Duplicate:false} {ID:1 Duplicate:true}]
	// cancel: <nil>
}
