package job_test

import (
	"context"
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

// A job is enqueued and handled. The caller waits for its result, which any process can do.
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

	type Report struct{ Month string }
	buildReport := job.Define[Report]("report.build", job.Timeout(30*time.Second))

	a := app.New(db, app.Config{})
	reports := a.Queue("reports", 2)
	buildReport.Work(a.Router, func(ctx context.Context, r Report, _ *settle.Delivery) error {
		return job.SetResult(ctx, r.Month+".pdf")
	})
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	ended := make(chan error)
	go func() { ended <- a.Run(ctx) }()

	id, err := buildReport.Enqueue(ctx, reports, Report{Month: "march"})
	if err != nil {
		log.Fatal(err)
	}
	file, err := job.Wait[string](ctx, reports, id)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(file)

	stop()
	if err := <-ended; err != nil {
		log.Fatal(err)
	}
	// Output: march.pdf
}

// The second job is skipped, because one with its key is waiting.
func ExampleUnique() {
	ctx := context.Background()
	queue := new(settlemem.Broker).Queue("search") // in a service: a.Queue("search", 4)
	reindex := job.Define[string]("index.rebuild")
	for _, index := range []string{"users", "users", "orders"} {
		if _, err := reindex.Enqueue(ctx, queue, index, job.Unique(index)); err != nil {
			log.Fatal(err)
		}
	}
	fmt.Println(queue.Len(), "jobs")
	// Output: 2 jobs
}

// The job fails after its first step. The retry gets that step's stored result, so the card is charged
// once.
func ExampleStep() {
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

	fulfil := job.Define[int]("order.fulfil", job.Backoff(settle.Backoff{Base: 10 * time.Millisecond}))
	a := app.New(db, app.Config{})
	orders := a.Queue("orders", 1)
	fulfil.Work(a.Router, func(ctx context.Context, order int, d *settle.Delivery) error {
		receipt, err := job.Step(ctx, "charge", func(context.Context) (string, error) {
			fmt.Println("charging order", order)
			return "receipt-1", nil
		})
		if err != nil {
			return err
		}
		fmt.Println("attempt", d.Attempt, "has", receipt)
		if d.Attempt == 1 {
			return errors.New("the warehouse is unavailable")
		}
		stop() // ends the example
		return nil
	})
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	if _, err := fulfil.Enqueue(ctx, orders, 7); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// charging order 7
	// attempt 1 has receipt-1
	// attempt 2 has receipt-1
}
