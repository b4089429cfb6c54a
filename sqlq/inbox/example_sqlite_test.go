package inbox_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// MarkIn detects a redelivery in a transaction that the application manages.
func ExampleBox_MarkIn() {
	dir, err := os.MkdirTemp("", "settle")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	db, err := sqlite.Open(filepath.Join(dir, "app.db"), sqlite.Options{Durable: true})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	ctx := context.Background()
	box := inbox.New(db, inbox.Options{Consumer: "billing"})
	if err := box.CreateTable(ctx); err != nil {
		log.Fatal(err)
	}
	for range 2 {
		tx, err := db.SQL().BeginTx(ctx, nil)
		if err != nil {
			log.Fatal(err)
		}
		first, err := box.MarkIn(ctx, sqlite.Tx(tx), &settle.Delivery{ID: "order-7"})
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println("first delivery:", first) // write the invoice in tx only if it is
		if err := tx.Commit(); err != nil {
			log.Fatal(err)
		}
	}
	// Output:
	// first delivery: true
	// first delivery: false
}
