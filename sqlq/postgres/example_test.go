package postgres_test

import (
	"context"
	"database/sql"
	"log"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

// A handler that writes with database/sql. GORM, sqlx, bun and ent accept the same *sql.Tx.
func ExampleHandleSQLTx() {
	ctx := context.Background()
	db, err := postgres.Open("postgres://localhost/app", postgres.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	orders := db.Queue(sqlq.Standard("jobs", "orders"))
	invoices := db.Queue(sqlq.Standard("jobs", "invoices"))

	rt := &settle.Runtime{}
	postgres.HandleSQLTx(rt, orders, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		if _, err := tx.ExecContext(ctx, "INSERT INTO ledger (entry) VALUES ($1)", d.Body); err != nil {
			return settle.Retry(err) // rolls back
		}
		if err := invoices.InSQL(tx).Publish(ctx, settle.Message{Body: d.Body}); err != nil {
			return settle.Retry(err)
		}
		return settle.Ack() // commits the entry, the new message and the ack together
	}, settle.Options{Workers: 8, MaxAttempts: 5, DeadLetter: "orders.dead"})
	if err := rt.Run(ctx); err != nil {
		log.Fatal(err)
	}
}

// Open a database, enqueue a background job and run a consumer.
func Example() {
	ctx := context.Background()
	db, err := postgres.Open("postgres://localhost/app", postgres.Options{Notify: true})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	emails := db.Queue(sqlq.Standard("jobs", "emails"))
	if err := emails.CreateTable(ctx); err != nil {
		log.Fatal(err)
	}
	if err := emails.Publish(ctx, settle.Message{Body: []byte("ada@example.com")}); err != nil {
		log.Fatal(err)
	}

	rt := &settle.Runtime{}
	rt.Handle(emails, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		log.Printf("sending to %s", d.Body)
		return settle.Ack()
	}, settle.Options{Workers: 8, MaxAttempts: 5, DeadLetter: "emails.dead"})
	if err := rt.Run(ctx); err != nil {
		log.Fatal(err)
	}
}

// The order and its job are committed together, or neither is.
func ExampleQueue_In() {
	ctx := context.Background()
	db, err := postgres.Open("postgres://localhost/app", postgres.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	invoices := db.Queue(sqlq.Standard("jobs", "invoices"))

	err = pgx.BeginFunc(ctx, db.Pool(), func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "INSERT INTO orders (id) VALUES ($1)", "order-7"); err != nil {
			return err
		}
		return invoices.In(tx).Publish(ctx, settle.Message{Body: []byte("order-7")})
	})
	if err != nil {
		log.Fatal(err)
	}
}
