package sqlq_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// A reminder is found by its unique key, rescheduled and cancelled.
func ExampleQueue_cancel() {
	dir, err := os.MkdirTemp("", "")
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
	reminders := db.Queue(sqlq.Standard("jobs", "reminders"))
	if err := reminders.CreateTable(ctx); err != nil {
		log.Fatal(err)
	}
	err = reminders.Publish(ctx, settle.Message{Body: []byte("pay the rent"), Delay: time.Hour, Unique: settle.Unique{Key: "ann"}})
	if err != nil {
		log.Fatal(err)
	}

	m, err := reminders.GetUnique(ctx, "ann")
	fmt.Printf("%s, %v, %v\n", m.Message.Body, m.State, err)
	fmt.Println("rescheduled:", reminders.Reschedule(ctx, m.ID, 24*time.Hour))
	fmt.Println("cancelled:", reminders.Cancel(ctx, m.ID))
	fmt.Println("already gone:", errors.Is(reminders.Cancel(ctx, m.ID), sqlq.ErrNotFound))
	// Output:
	// pay the rent, delayed, <nil>
	// rescheduled: <nil>
	// cancelled: <nil>
	// already gone: true
}

// A custom outcome moves finished invoices to an archive table, with a reason from the handler.
func ExampleTable_events() {
	folder, err := os.MkdirTemp("", "settle")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(folder)
	db, err := sqlite.Open(filepath.Join(folder, "app.db"), sqlite.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	table := sqlq.Standard("jobs", "invoices")
	table.Events = map[string][]string{"archived": {
		"INSERT INTO archive (id, invoice, reason) SELECT id, CAST(payload AS TEXT), :reason FROM jobs WHERE id = :id",
		"DELETE FROM jobs WHERE id = :id",
	}}
	invoices := db.Queue(table)
	ctx, done := context.WithCancel(context.Background())
	if err := invoices.CreateTable(ctx); err != nil {
		log.Fatal(err)
	}
	if _, err := db.SQL().ExecContext(ctx, "CREATE TABLE archive (id INTEGER, invoice TEXT, reason TEXT)"); err != nil {
		log.Fatal(err)
	}
	if err := invoices.Publish(ctx, settle.Message{Body: []byte("invoice 7")}); err != nil {
		log.Fatal(err)
	}

	rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(invoices, func(context.Context, *settle.Delivery) settle.Outcome {
		done() // the only message
		return settle.Event("archived", settle.Args{"reason": "paid"})
	}, settle.Options{})
	if err := rt.Run(ctx); err != nil {
		log.Fatal(err)
	}

	var left int
	var invoice, reason string
	err = db.SQL().QueryRow("SELECT (SELECT count(*) FROM jobs), invoice, reason FROM archive").Scan(&left, &invoice, &reason)
	fmt.Println(left, invoice, reason, err)
	// Output: 0 invoice 7 paid <nil>
}
