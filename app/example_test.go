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
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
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
	db, remove := openTemp()
	defer remove()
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

// The inbox skips the second copy of a message. The outbox publishes a receipt if, and only if, the
// handler's transaction commits.
func ExampleConsumeTx() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db, remove := openTemp()
	defer remove()
	broker := new(settlemem.Broker)
	payments := broker.Queue("payments")
	receipts := broker.Queue("receipts")
	booked := inbox.New(db, inbox.Options{Consumer: "booking"})
	events := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})

	a := app.New(db, app.Config{})
	a.Runtime.Add(&outbox.Relay{Box: events, Publisher: receipts, Done: outbox.OnConfirm})
	app.ConsumeTx(a, payments, 1, booked, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		fmt.Println("booking", d.ID) // add your own writes to tx
		if err := events.Record(ctx, sqlite.Tx(tx), settle.Message{To: "receipts", Body: d.Body}); err != nil {
			return settle.Retry(err)
		}
		return settle.Ack()
	})
	a.Consume(receipts, 1, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("receipt for %s\n", d.Body)
		_ = payments.WaitEmpty(ctx)
		stop() // ends the example, after both copies
		return settle.Ack()
	})
	if err := a.Migrate(ctx, booked.Migrations(), events.Migrations()); err != nil {
		log.Fatal(err)
	}
	payment := settle.Message{ID: "payment-7", Body: []byte("30 EUR")}
	if err := payments.Publish(ctx, payment, payment); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// booking payment-7
	// receipt for 30 EUR
}

// After two failures in a row, the breaker pauses the queue, so that an outage spends few attempts.
func ExampleWith_circuitBreaker() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	payments := new(settlemem.Broker).Queue("payments")
	options := settle.Options{
		Breaker: settle.Breaker{After: 2, Pause: 50 * time.Millisecond}, // use seconds in a service
		Backoff: settle.Backoff{Base: time.Millisecond},
	}

	a := app.NewWithoutDB(app.Config{})
	var failed time.Time
	a.Consume(payments, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt <= 2 {
			failed = time.Now()
			return settle.Retry(errors.New("the bank is unavailable"))
		}
		fmt.Println("paused before attempt 3:", time.Since(failed) >= options.Breaker.Pause)
		stop() // ends the example
		return settle.Ack()
	}, app.With(options))
	if err := payments.Publish(ctx, settle.Message{}); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: paused before attempt 3: true
}

// The messages of one key run one at a time in this process. For order across processes, see the example
// of Config.
func ExampleWith_orderByKey() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	orders := new(settlemem.Broker).Queue("orders")
	byKey := func(d *settle.Delivery) string { return d.Key }

	a := app.NewWithoutDB(app.Config{})
	a.Consume(orders, 8, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Println(d.Key, d.Type)
		if d.Type == "paid" {
			stop() // ends the example
		}
		return settle.Ack()
	}, app.With(settle.Options{Lane: byKey}))
	for _, event := range []string{"placed", "paid"} {
		if err := orders.Publish(ctx, settle.Message{Key: "order-7", Type: event}); err != nil {
			log.Fatal(err)
		}
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// order-7 placed
	// order-7 paid
}

// In a FIFO table, the jobs of one key run in order across all processes, including their retries.
func ExampleConfig_fifo() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db, remove := openTemp()
	defer remove()
	table := sqlq.Jobs("jobs", "")
	table.FIFO = true
	table.Priority = "" // FIFO excludes priorities
	transfer := job.Define[string]("account.transfer", job.Backoff(settle.Backoff{Base: 10 * time.Millisecond}))

	a := app.New(db, app.Config{Table: table})
	transfers := a.Queue("transfers", 8)
	transfer.Work(a.Router, func(_ context.Context, kind string, d *settle.Delivery) error {
		fmt.Println(kind, "attempt", d.Attempt)
		if kind == "deposit" && d.Attempt == 1 {
			return errors.New("the bank is unavailable")
		}
		if kind == "withdrawal" {
			stop() // ends the example
		}
		return nil
	})
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	if _, err := transfer.EnqueueMany(ctx, transfers, []string{"deposit", "withdrawal"}, job.Key("account-7")); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// deposit attempt 1
	// deposit attempt 2
	// withdrawal attempt 1
}

// Each job's key names its tenant, and the tenants take turns. The key also selects the jobs of one
// tenant, here to cancel its import.
func ExampleFairBy() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db, remove := openTemp()
	defer remove()
	importRow := job.Define[int]("import.row")

	a := app.New(db, app.Config{})
	imports := a.Queue("imports", 16, app.FairBy(control.ByKey))
	importRow.Work(a.Router, func(_ context.Context, row int, d *settle.Delivery) error {
		fmt.Println("row", row, "of", d.Key)
		stop() // ends the example
		return nil
	})
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	for tenant, rows := range map[string][]int{"acme": {1, 2, 3}, "acme-labs": {1}} {
		if _, err := importRow.EnqueueMany(ctx, imports, rows, job.Key(tenant)); err != nil {
			log.Fatal(err)
		}
	}

	ids, err := imports.SelectJobs(ctx, sqlq.JobFilter{State: sqlq.JobReady, Key: "acme"})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := imports.ChangeJobs(ctx, ids, sqlq.JobChange{Action: sqlq.JobCancel}); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: row 1 of acme-labs
}

// Each customer gets one export an hour, across all processes. Ann's second export does not delay Bob's.
func Example_rateLimitPerCustomer() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db, remove := openTemp()
	defer remove()
	export := job.Define[string]("export")

	a := app.New(db, app.Config{})
	exports := a.Queue("exports", 1)
	export.Work(a.Router, func(_ context.Context, customer string, _ *settle.Delivery) error {
		fmt.Println("export for", customer)
		if customer == "bob" {
			stop() // ends the example
		}
		return nil
	})
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	hourly := control.Limit{By: control.ByKey, Rate: 1.0 / 3600}
	if err := a.Control.SetDefaultLimit(ctx, "exports", hourly); err != nil {
		log.Fatal(err)
	}
	for _, customer := range []string{"ann", "ann", "bob"} {
		if _, err := export.Enqueue(ctx, exports, customer, job.Key(customer)); err != nil {
			log.Fatal(err)
		}
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// export for ann
	// export for bob
}

// After a fix, a redrive returns the dead letters with one cause to their queue.
func Example_redrive() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db, remove := openTemp()
	defer remove()
	pay := job.Define[string]("order.pay")

	a := app.New(db, app.Config{})
	orders := a.Queue("orders", 1)
	pay.Work(a.Router, func(context.Context, string, *settle.Delivery) error {
		stop() // ends Run
		return settle.Permanent(errors.New("unknown currency"))
	})
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	if _, err := pay.Enqueue(ctx, orders, "30 CHF"); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}

	dead := orders.DeadLetters("orders.dead")
	result, err := deadletter.Redrive(context.Background(), dead, deadletter.Filter{Cause: "currency"}, deadletter.Options{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(result.Done, "redriven")
	// Output: 1 redriven
}

// Every replica has the schedule, and each run is enqueued once. The unique key skips a run while the
// previous one is unfinished.
func ExampleApp_Schedule() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db, remove := openTemp()
	defer remove()
	refresh := job.Define[struct{}]("prices.refresh")

	a := app.New(db, app.Config{})
	prices := a.Queue("prices", 1)
	refresh.Work(a.Router, func(context.Context, struct{}, *settle.Delivery) error {
		fmt.Println("refreshing the prices")
		stop() // ends the example
		return nil
	})
	when := schedule.Every(time.Second) // or schedule.Cron("30 6 * * mon-fri", "Europe/Berlin")
	a.Schedule("prices", when, prices, refresh.Periodic(nil, job.Unique("all")))
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: refreshing the prices
}

// A tenant's queue is stopped, which also works while Run runs. Its jobs stay in the table;
// docs/cookbook.md#remove-a-tenants-queue shows how to delete them.
func ExampleApp_StopQueue() {
	db, remove := openTemp()
	defer remove()

	a := app.New(db, app.Config{})
	a.Queue("acme", 2)
	a.Queue("globex", 2)
	if err := a.StopQueue(context.Background(), "acme"); err != nil {
		log.Fatal(err)
	}
	for _, sub := range a.Runtime.Subscriptions() {
		fmt.Println(control.NameOf(sub.Source()))
	}
	// Output: jobs/globex
}

// openTemp opens a temporary database. A service calls postgres.Open, mysql.Open or sqlite.Open.
func openTemp() (db *sqlite.DB, remove func()) {
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	db, err = sqlite.Open(filepath.Join(dir, "app.db"), sqlite.Options{})
	if err != nil {
		log.Fatal(err)
	}
	return db, func() {
		if err := errors.Join(db.Close(), os.RemoveAll(dir)); err != nil {
			log.Fatal(err)
		}
	}
}
