package app_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// This service runs one job type from a queue table. A real service gets its context from
// signal.NotifyContext, and runs until it is stopped.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	db, err := sqlite.Open(filepath.Join(dir, "app.db"), sqlite.Options{}) // or postgres.Open, mysql.Open
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	type Email struct{ To string }
	welcome := job.Define[Email]("email.welcome")

	a := app.New(db, app.Config{})
	emails := a.Queue("emails", 8) // 8 workers
	welcome.Work(a.Router, func(_ context.Context, e Email, _ *settle.Delivery) error {
		fmt.Println("welcome,", e.To)
		stop()     // ends the example
		return nil // an error would be retried for about a day
	})
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	if _, err := welcome.Enqueue(ctx, emails, Email{To: "ann@example.com"}); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: welcome, ann@example.com
}

// A consumer of a broker needs no database.
func ExampleNewWithoutDB() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	type Order struct{ ID int }
	orders := new(settlemem.Broker).Queue("orders") // on RabbitMQ: broker.Jobs("orders")

	a := app.NewWithoutDB(app.Config{})
	a.Consume(orders, 8, settle.JSON(func(_ context.Context, o Order, _ *settle.Delivery) settle.Outcome {
		fmt.Println("shipping order", o.ID)
		stop() // ends the example
		return settle.Ack()
	}))
	if err := settle.PublishJSON(ctx, orders, Order{ID: 7}, settle.Message{}); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: shipping order 7
}

// This queue dead-letters a message after two attempts. It keeps the other defaults.
func ExampleWith() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	broker := new(settlemem.Broker)
	payments := broker.Queue("payments")

	a := app.NewWithoutDB(app.Config{})
	a.Consume(payments, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Println("attempt", d.Attempt)
		if d.Attempt == 2 {
			stop() // ends the example
		}
		return settle.Retry(errors.New("the bank is unavailable"))
	}, app.With(settle.Options{MaxAttempts: 2, Backoff: settle.Backoff{Base: 10 * time.Millisecond}}))
	if err := payments.Publish(ctx, settle.Message{}); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println("dead letters:", broker.Queue("payments.dead").Len())
	// Output:
	// attempt 1
	// attempt 2
	// dead letters: 1
}

// The handler's write commits together with the ack.
func ExampleQueueTx() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	db, err := sqlite.Open(filepath.Join(dir, "app.db"), sqlite.Options{}) // or postgres.Open, mysql.Open
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if _, err := db.SQL().ExecContext(ctx, "CREATE TABLE deposits (cents INTEGER)"); err != nil {
		log.Fatal(err)
	}

	deposit := job.Define[int]("account.deposit")
	router := job.NewTxRouter[*sql.Tx]()
	job.WorkTx(router, deposit, func(ctx context.Context, tx *sql.Tx, cents int, _ *settle.Delivery) error {
		stop() // ends the example, after this handler has returned
		_, err := tx.ExecContext(ctx, "INSERT INTO deposits VALUES (?)", cents)
		return err
	})
	a := app.New(db, app.Config{})
	deposits := app.QueueTx(a, "deposits", 1, sqlite.HandleTx, router.Handler())
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	if _, err := deposit.Enqueue(ctx, deposits, 250); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}

	var balance int
	if err := db.SQL().QueryRow("SELECT sum(cents) FROM deposits").Scan(&balance); err != nil {
		log.Fatal(err)
	}
	fmt.Println("balance:", balance)
	// Output: balance: 250
}
