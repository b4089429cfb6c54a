package outbox_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// openExample opens an outbox in a temporary SQLite database.
func openExample(ctx context.Context) (db *sqlite.DB, box *outbox.Box, cleanup func()) {
	dir, err := os.MkdirTemp("", "outbox")
	if err != nil {
		log.Fatal(err)
	}
	if db, err = sqlite.Open(filepath.Join(dir, "app.db"), sqlite.Options{}); err != nil {
		log.Fatal(err)
	}
	box = outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
	if err := box.CreateTable(ctx); err != nil {
		log.Fatal(err)
	}
	return db, box, func() {
		_ = db.Close()
		_ = os.RemoveAll(dir)
	}
}

// A message is recorded with the order, relayed to a broker, and marked by its consumer.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db, box, cleanup := openExample(ctx)
	defer cleanup()

	tx, err := db.SQL().BeginTx(ctx, nil)
	if err != nil {
		log.Fatal(err)
	}
	// The INSERT of the order goes into the same transaction.
	if err := box.Record(ctx, sqlite.Tx(tx), settle.Message{To: "orders", Body: []byte("order 17 placed")}); err != nil {
		log.Fatal(err)
	}
	if err := tx.Commit(); err != nil {
		log.Fatal(err)
	}

	var broker settlemem.Broker // in place of RabbitMQ or Pulsar
	orders := broker.Queue("orders")
	a := app.NewWithoutDB(app.Config{Logger: slog.New(slog.DiscardHandler)}) // or app.New, to also run jobs
	a.Runtime.Add(&outbox.Relay{Box: box, Done: outbox.OnMark, Publisher: orders})
	a.Consume(orders, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Println(string(d.Body))
		stop()
		return settle.Ack()
	}, app.With(settle.Options{Middleware: []settle.Middleware{box.Middleware()}}))
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: order 17 placed
}

// A message that is recorded in a transaction that rolls back is never sent.
func ExampleBox_Record() {
	ctx := context.Background()
	db, box, cleanup := openExample(ctx)
	defer cleanup()

	for _, commit := range []bool{false, true} {
		tx, err := db.SQL().BeginTx(ctx, nil)
		if err != nil {
			log.Fatal(err)
		}
		if err := box.Record(ctx, sqlite.Tx(tx), settle.Message{To: "orders", Body: []byte("order placed")}); err != nil {
			log.Fatal(err)
		}
		if commit {
			err = tx.Commit()
		} else {
			err = tx.Rollback()
		}
		if err != nil {
			log.Fatal(err)
		}
		counts, err := box.Count(ctx)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("committed: %v, waiting: %d\n", commit, counts.Waiting)
	}
	// Output:
	// committed: false, waiting: 0
	// committed: true, waiting: 1
}
