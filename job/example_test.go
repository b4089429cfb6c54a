package job_test

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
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
	db, remove := openTemp()
	defer remove()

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

// The jobs exist only if the transaction commits. Each listener of the event has a queue, and so its own
// retries.
func ExampleType_Enqueue_transaction() {
	ctx := context.Background()
	db, remove := openTemp()
	defer remove()
	orderPlaced := job.Define[int]("order.placed")
	a := app.New(db, app.Config{})
	listeners := []*sqlite.Queue{a.EnqueueOnly("billing"), a.EnqueueOnly("shipping")}
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}

	tx, err := db.SQL().BeginTx(ctx, nil) // add your own writes to tx
	if err != nil {
		log.Fatal(err)
	}
	defer tx.Rollback()
	for _, queue := range listeners {
		if _, err := orderPlaced.Enqueue(ctx, queue.In(tx), 7); err != nil {
			log.Fatal(err)
		}
	}
	if err := tx.Commit(); err != nil {
		log.Fatal(err)
	}

	for _, queue := range listeners {
		n, err := queue.Len(ctx)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(n, "job in", queue.Table().GroupValue)
	}
	// Output:
	// 1 job in billing
	// 1 job in shipping
}

// A reminder is due in a day. It is found by its unique key, and cancelled.
func ExampleDelay() {
	ctx := context.Background()
	db, remove := openTemp()
	defer remove()
	remind := job.Define[int]("basket.remind")
	a := app.New(db, app.Config{})
	reminders := a.EnqueueOnly("reminders")
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	if _, err := remind.Enqueue(ctx, reminders, 7, job.Delay(24*time.Hour), job.Unique("basket-7")); err != nil {
		log.Fatal(err)
	}

	found, err := reminders.GetUnique(ctx, remind.UniqueKey("basket-7"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("due in", time.Until(found.Due).Round(time.Hour))
	if err := reminders.Cancel(ctx, found.ID); err != nil {
		log.Fatal(err)
	}
	// Output: due in 24h0m0s
}

// A burst of edits leaves one job, with the last arguments.
func ExampleDebounce() {
	ctx := context.Background()
	db, remove := openTemp()
	defer remove()
	a := app.New(db, app.Config{})
	queue := a.EnqueueOnly("search")
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	index := job.Define[string]("document.index")
	for _, draft := range []string{"H", "Hel", "Hello"} {
		if _, err := index.Enqueue(ctx, queue, draft, job.Debounce("document-7", time.Minute)); err != nil {
			log.Fatal(err)
		}
	}
	waiting, err := queue.GetUnique(ctx, index.UniqueKey("document-7"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("job %s has %s\n", waiting.ID, waiting.Message.Body)
	// Output: job 1 has "Hello"
}

// The first attempt times out, and is retried after the type's backoff.
func ExampleTimeout() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	pages := new(settlemem.Broker).Queue("pages")
	fetch := job.Define[string]("page.fetch",
		job.Timeout(20*time.Millisecond), job.MaxAttempts(2), job.Backoff(settle.Backoff{Base: 10 * time.Millisecond}))

	a := app.NewWithoutDB(app.Config{})
	a.Consume(pages, 1, a.Router.Handler())
	fetch.Work(a.Router, func(ctx context.Context, path string, d *settle.Delivery) error {
		if d.Attempt == 1 {
			<-ctx.Done() // stands for a call that hangs; pass ctx to every call
			fmt.Println("timed out:", errors.Is(context.Cause(ctx), settle.ErrTimeout))
			return ctx.Err()
		}
		fmt.Println("fetched", path)
		stop() // ends the example
		return nil
	})
	if _, err := fetch.Enqueue(ctx, pages, "/prices"); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// timed out: true
	// fetched /prices
}

// This codec encrypts a job's arguments. docs/cookbook.md#encrypt-job-arguments adds key rotation.
func ExampleDefineWith() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	key := make([]byte, 32) // in a service: from your secret store
	rand.Read(key)
	block, err := aes.NewCipher(key)
	if err != nil {
		log.Fatal(err)
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		log.Fatal(err)
	}
	payout := job.DefineWith("payout", job.Codec[string]{
		ContentType: "application/octet-stream",
		Marshal: func(account string) ([]byte, error) {
			return aead.Seal(nil, nil, []byte(account), nil), nil
		},
		Unmarshal: func(body []byte) (string, error) {
			account, err := aead.Open(nil, nil, body, nil)
			return string(account), err
		},
	})

	payouts := new(settlemem.Broker).Queue("payouts")
	a := app.NewWithoutDB(app.Config{})
	a.Consume(payouts, 1, a.Router.Handler())
	payout.Work(a.Router, func(_ context.Context, account string, _ *settle.Delivery) error {
		fmt.Println("paying", account)
		stop() // ends the example
		return nil
	})
	if _, err := payout.Enqueue(ctx, payouts, "account-7"); err != nil {
		log.Fatal(err)
	}
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: paying account-7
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
