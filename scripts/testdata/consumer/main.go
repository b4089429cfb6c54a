// Command consumer is the program that check-install.sh builds outside the checkout. It publishes
// two messages to a SQLite queue, acks one and dead-letters the other.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func main() {
	if err := run(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func run(path string) error {
	ctx, stop := context.WithTimeout(context.Background(), 2*time.Minute)
	defer stop()
	db, err := sqlite.Open(path, sqlite.Options{})
	if err != nil {
		return err
	}
	defer db.Close()
	queue := db.Queue(sqlq.Standard("jobs", "jobs"))
	if err := queue.CreateTable(ctx); err != nil {
		return err
	}
	if err := queue.Publish(ctx, settle.Message{Body: []byte("poison")}, settle.Message{Body: []byte("hello")}); err != nil {
		return err
	}
	handled := 0
	var rt settle.Runtime
	rt.Handle(queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if handled++; handled == 2 {
			stop()
		}
		if string(d.Body) == "poison" {
			return settle.DeadLetter(errors.New("rejected by the install check"))
		}
		fmt.Println("handled", string(d.Body))
		return settle.Ack()
	}, settle.Options{Workers: 1, MaxAttempts: 3, DeadLetter: "jobs.dead"})
	return rt.Run(ctx)
}
