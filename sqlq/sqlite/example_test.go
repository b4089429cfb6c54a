package sqlite_test

import (
	"context"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path/filepath"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// Export a table's migrations for golang-migrate, and print the SQL that upgrades an older table.
func ExampleDB_Queue_migrations() {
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
	jobs := db.Queue(sqlq.Standard("jobs", "emails"))

	files := jobs.Migrations().FS(sqlq.GolangMigrate) // iofs.New(files, ".") takes it
	names, err := fs.Glob(files, "*.up.sql")
	if err != nil {
		log.Fatal(err)
	}
	for _, name := range names {
		fmt.Println(name)
	}

	if err := jobs.CreateTable(context.Background()); err != nil {
		log.Fatal(err)
	}
	if _, err := db.SQL().Exec("ALTER TABLE jobs DROP COLUMN created_at"); err != nil { // simulate an older table
		log.Fatal(err)
	}
	lacks, err := jobs.Diff(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Print(lacks)
	// Output:
	// 000001_jobs.up.sql
	// 000002_jobs_created_at.up.sql
	// 000003_jobs_unique_key.up.sql
	// 000004_jobs_unique_key_index.up.sql
	// 000005_jobs_expires_at.up.sql
	// 000006_jobs_snoozes.up.sql
	// ALTER TABLE "jobs" ADD COLUMN "created_at" INTEGER;
}

// Open a database, enqueue a background job and run a consumer.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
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

	emails := db.Queue(sqlq.Standard("jobs", "emails"))
	if err := emails.CreateTable(ctx); err != nil {
		log.Fatal(err)
	}
	if err := emails.Publish(ctx, settle.Message{Body: []byte("ada@example.com")}); err != nil {
		log.Fatal(err)
	}

	rt := &settle.Runtime{}
	rt.Handle(emails, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("sending to %s, attempt %d\n", d.Body, d.Attempt)
		stop() // a service would run until it gets a signal
		return settle.Ack()
	}, settle.Options{MaxAttempts: 5, DeadLetter: "emails.dead"})
	if err := rt.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: sending to ada@example.com, attempt 1
}
