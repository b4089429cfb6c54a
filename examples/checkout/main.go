// Command checkout runs the workflow of an order on SQLite. One order is paid and shipped, one is cancelled, one is
// refunded, and one waits for you: open the link to the web UI that it prints, and send that order a signal.
//
//	go run ./examples/checkout
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// webhook is what a payment provider's callback does. It knows only the order's number.
func webhook[T any](ctx context.Context, orders *sqlite.Queue, number string, event *job.Signal[T], value T) error {
	id, err := Checkout.Find(ctx, orders, number)
	if err != nil {
		return err
	}
	return event.Send(ctx, orders, id, value)
}

// playCustomers places the orders, and prints how the first three end.
func playCustomers(ctx context.Context, orders *sqlite.Queue, out io.Writer) error {
	placed := []Order{{"1001", "1 Main Street"}, {"1002", "2 Main Street"}, {"1003", ""}, {"1004", "4 Main Street"}}
	ids := make([]string, len(placed))
	for i, o := range placed {
		var err error
		if ids[i], err = Checkout.Enqueue(ctx, orders, o, job.UniqueWhileKept(o.Number)); err != nil {
			return err
		}
	}
	err := cmp.Or(
		webhook(ctx, orders, "1001", Paid, Payment{Cents: 2500}),
		webhook(ctx, orders, "1002", Cancelled, Reason{Text: "ordered by mistake"}),
		webhook(ctx, orders, "1003", Paid, Payment{Cents: 990}),
	)
	if err != nil {
		return err
	}
	for i, o := range placed[:3] {
		result, err := Checkout.Wait(ctx, orders, ids[i])
		if err != nil {
			return err
		}
		fmt.Fprintf(out, "order %s was %s\n", o.Number, result)
	}
	fmt.Fprintf(out, "order 1004 is job %s, and waits: send it order.paid with {\"Cents\":100} in the web UI, or press Ctrl+C\n", ids[3])
	return nil
}

// run serves the web UI and the orders until ctx ends.
func run(ctx context.Context, out io.Writer) error {
	dir, err := os.MkdirTemp("", "settle-checkout")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	db, err := sqlite.Open(filepath.Join(dir, "jobs.db"), sqlite.Options{})
	if err != nil {
		return err
	}
	defer db.Close()

	// app.New reads the web UI's token from this variable.
	token := cmp.Or(os.Getenv("SETTLE_UI_TOKEN"), rand.Text())
	if err := os.Setenv("SETTLE_UI_TOKEN", token); err != nil {
		return err
	}
	a := app.New(db, app.Config{})
	orders := a.Queue("orders", 4)
	shop{out}.register(a.Router)
	if err := a.Migrate(ctx); err != nil {
		return err
	}
	ui := httptest.NewServer(a.UI()) // listens on a free port of the loopback interface
	defer ui.Close()
	fmt.Fprintf(out, "web UI: %s/?token=%s\n", ui.URL, url.QueryEscape(token))

	go func() {
		if err := playCustomers(ctx, orders, out); err != nil && ctx.Err() == nil {
			fmt.Fprintln(out, err)
		}
	}()
	return a.Run(ctx)
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl+C exits immediately
	if err := run(ctx, os.Stdout); err != nil {
		log.Fatal(err)
	}
}
