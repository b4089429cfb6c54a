// Command quickstart delivers webhooks from a queue in a SQLite file.
//
//	go run ./examples/quickstart
//
// It starts a flaky endpoint in this process, enqueues webhooks and delivers them with several
// workers. A 2xx response acknowledges the message, and a 3xx or 4xx dead-letters it. A 5xx, a timeout
// or a connection error is retried with exponential backoff, up to the attempt limit.
//
// With -db the file is kept, and known events are not enqueued again. Kill the process and run it
// again, and it delivers the rest.
//
// With -ui it prints the address of the web UI and keeps running. It then also runs a sample shop
// with typed jobs in every state, batches, a shared limit, schedules and an outbox; see shop.go. The
// shop is healthy, apart from a few dead letters and one failing job type.
//
// With -problems, which implies -ui, the shop also has a stalled queue, an open circuit breaker and
// other problems; see shop_problems.go.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// settings holds the command-line flags.
type settings struct {
	db, events, format, url string
	workers                 int
	attempts                int
	timeout                 time.Duration
	verbose, ui, problems   bool
}

// deadGroup is the dead-letter queue that the app gives the queue webhooks.
const deadGroup = "webhooks.dead"

// lease is how long the in-flight messages of a killed process stay claimed.
const lease = 5 * time.Second

func main() {
	var s settings
	flag.StringVar(&s.db, "db", "", "SQLite file (default: a temporary file, deleted on exit)")
	flag.StringVar(&s.events, "events", "", "file of JSON events (default: a generated sample)")
	flag.StringVar(&s.format, "format", "auto", "format of -events: jsonl (one JSON value per line), json (an array, or pretty-printed values) or auto")
	flag.StringVar(&s.url, "url", "", "endpoint to deliver to (default: a flaky endpoint in this process)")
	flag.IntVar(&s.workers, "workers", 8, "number of concurrent deliveries")
	flag.IntVar(&s.attempts, "attempts", 5, "attempts before an event is dead-lettered")
	flag.DurationVar(&s.timeout, "timeout", time.Second, "timeout of one HTTP request")
	flag.BoolVar(&s.ui, "ui", false, "serve the web UI with sample jobs, and keep running until Ctrl+C")
	flag.BoolVar(&s.problems, "problems", false, "like -ui, with many more problems for the web UI to report")
	flag.BoolVar(&s.verbose, "v", false, "write debug logs to standard error")
	flag.Parse()
	s.ui = s.ui || s.problems
	if flag.NArg() > 0 {
		fmt.Fprintf(os.Stderr, "quickstart: unexpected argument %q; -help lists the flags\n", flag.Arg(0))
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl+C exits immediately
	if err := run(ctx, s, os.Stdout, os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "quickstart:", err)
		os.Exit(1)
	}
}

// redacted returns an address without its password.
func redacted(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return address
	}
	return u.Redacted()
}

// run delivers until the queue is empty, or until ctx ends.
func run(ctx context.Context, s settings, out, errs io.Writer) (err error) {
	endpoint := s.url
	if endpoint == "" {
		flaky, err := startFlaky(s.timeout)
		if err != nil {
			return err
		}
		defer flaky.close()
		endpoint = flaky.url
	} else if u, err := url.Parse(endpoint); err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		return errors.New("-url is not an HTTP URL such as http://localhost:8080/hooks") // the value may hold a password
	}
	switch {
	case s.timeout <= 0:
		return fmt.Errorf("-timeout %v: must be positive, such as 1s", s.timeout)
	case s.workers < 1:
		return fmt.Errorf("-workers %d: must be at least 1", s.workers)
	case s.attempts < 1:
		return fmt.Errorf("-attempts %d: must be at least 1", s.attempts)
	}
	events, err := read(s.events, s.format)
	if err != nil {
		return fmt.Errorf("nothing was enqueued: %w", err)
	}
	path := s.db
	if path == "" {
		dir, err := os.MkdirTemp("", "quickstart")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		path = filepath.Join(dir, "webhooks.db")
	}

	db, err := sqlite.Open(path, sqlite.Options{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	level := slog.LevelError
	if s.verbose {
		level = slog.LevelDebug
	}
	logger := slog.New(slog.NewTextHandler(errs, &slog.HandlerOptions{Level: level}))
	table := sqlq.Standard("webhooks", "") // deletes a webhook once it is delivered
	table.Form = sqlq.Lease{For: lease}
	a := app.New(db, app.Config{Table: table, Logger: logger})
	queue := a.EnqueueOnly("webhooks")
	if err := a.Migrate(ctx); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	added, err := enqueue(ctx, db, queue, events)
	if err != nil {
		return fmt.Errorf("enqueuing into %s: %w", path, err)
	}
	fmt.Fprintf(out, "%d webhooks enqueued, %d already known; delivering to %s\n", added.fresh, added.known, redacted(endpoint))

	again := "This file is temporary and is deleted now. Use -db FILE to keep it, or -ui to redrive dead letters from the web UI."
	command := "go run ./cmd/settle -url sqlite:" + path + " -table webhooks dead redrive -all " + deadGroup
	if s.db != "" {
		again = "To deliver them again: run with -ui and press Redrive. Or redrive them with\n  " + command + "\nand run the quickstart again."
	}
	running, done := context.WithCancel(ctx)
	defer done()
	if s.ui {
		token, err := chooseToken()
		if err != nil {
			return err
		}
		shop, err := startShop(running, s.problems, logger, errs)
		if err != nil {
			return fmt.Errorf("starting the sample shop: %w", err)
		}
		defer func() { _ = shop.close() }() // its data is temporary
		// The shop's app also delivers the webhooks, so that one web UI shows both.
		a = shop.app
		page, err := servePage(a.UI(), token)
		if err != nil {
			return err
		}
		defer page.close()
		fmt.Fprintln(out, "web UI:", page.url)
		again = "To deliver them again: press Redrive on " + page.url + " or run\n  " + command + "\nPress Ctrl+C to exit."
	}

	deliver := &deliverer{client: newClient(), url: endpoint}
	defer deliver.client.CloseIdleConnections()
	a.Consume(queue, s.workers, deliver.handle, app.With(settle.Options{
		MaxAttempts: s.attempts,
		Timeout:     s.timeout,
		Backoff:     settle.Backoff{Base: 200 * time.Millisecond, Max: 2 * time.Second}, // short, for the demonstration
	}))
	tally := &tally{source: queue.Name()}
	a.Runtime.Observer = tally

	ended := make(chan error, 1)
	go func() {
		defer done()
		ended <- a.Run(running)
	}()
	watch(running, queue, tally, lease, out)
	if s.ui && running.Err() == nil {
		err := tally.summary(context.WithoutCancel(ctx), db, queue, path, again, out)
		if err == nil {
			<-running.Done()
		}
		done()
		return errors.Join(err, <-ended)
	}
	done()
	if err := <-ended; err != nil {
		return err
	}
	return tally.summary(context.WithoutCancel(ctx), db, queue, path, again, out)
}
