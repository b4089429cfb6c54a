package mysql_test

import (
	"context"
	"database/sql"
	"log"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
)

// Open a database, enqueue a background job and handle it in a transaction.
func Example() {
	ctx := context.Background()
	db, err := mysql.Open("app@tcp(localhost:3306)/app", mysql.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	transfers := db.Queue(sqlq.Standard("jobs", "transfers"))
	if err := transfers.CreateTable(ctx); err != nil {
		log.Fatal(err)
	}
	if err := transfers.Publish(ctx, settle.Message{Body: []byte("transfer-7")}); err != nil {
		log.Fatal(err)
	}

	rt := &settle.Runtime{}
	mysql.HandleTx(rt, transfers, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		if _, err := tx.ExecContext(ctx, "INSERT INTO ledger (entry) VALUES (?)", d.Body); err != nil {
			return settle.Retry(err) // rolls back
		}
		return settle.Ack() // commits the entry and the ack together
	}, settle.Options{Workers: 8, MaxAttempts: 5, DeadLetter: "transfers.dead"})
	if err := rt.Run(ctx); err != nil {
		log.Fatal(err)
	}
}

// Use the application's pool, configured so that it follows a failover.
func ExampleWrap() {
	pool, err := sql.Open("mysql", "app@tcp(localhost:3306)/app?rejectReadOnly=true")
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()
	pool.SetMaxOpenConns(20)
	pool.SetMaxIdleConns(20)
	pool.SetConnMaxLifetime(3 * time.Minute)

	db, err := mysql.Wrap(pool, mysql.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	emails := db.Queue(sqlq.Standard("jobs", "emails"))
	if err := emails.Publish(context.Background(), settle.Message{Body: []byte("ada@example.com")}); err != nil {
		log.Fatal(err)
	}
}
